//! The `zookeeper_requests` fuzz target. It sends arbitrary packets to a single-node cluster.

use service::Znodes;
use service::simulated::Cluster;

use crate::options::Options;
use crate::simulated::{Client, Packet, Request, Session, peer};

/// The maximum number of requests per fuzz input. Longer inputs add no coverage.
const REQUESTS_MAX: usize = 48;
/// The simulated milliseconds that the connection gets for its last replies.
const LAST_STEPS: usize = 50;

/// Runs `data` on one connection. Its first byte selects the form of the rest:
///
/// - If it is odd, the rest is all that the client sends, starting with its handshake.
/// - Otherwise, a valid handshake is followed by requests. Each is one byte of operation code, one
///   byte of length, and a body of that length. Replies must keep the order of these requests.
pub fn zookeeper_requests(data: &[u8]) {
    let Some((form, mut data)) = data.split_first() else { return };
    let mut cluster = Cluster::start(1);
    let sasl_users = "ann:secret".parse().expect("the line has a name and a password");
    let options = Options { sasl_users, ..Options::default() };
    let mut client = Client::new(cluster.service(1), &options, &peer(1), cluster.now_ms());
    let is_raw = form % 2 == 1;
    if is_raw {
        client.send_bytes(data);
    } else {
        client.send_handshake(Session::default(), 0);
        for request in std::iter::from_fn(|| take_request(&mut data)).take(REQUESTS_MAX) {
            client.send(&request);
        }
        client.send(&Request::close());
    }
    let mut last_xid = 0;
    let mut check = |packet: Packet| {
        if let (Packet::Reply(reply), false) = (packet, is_raw) {
            last_xid += 1;
            assert_eq!(reply.xid, last_xid, "replies keep the order of the requests");
        }
    };
    if is_raw {
        for _ in 0..LAST_STEPS {
            std::iter::from_fn(|| client.poll(cluster.now_ms())).for_each(&mut check);
            cluster.step();
        }
    } else {
        std::iter::from_fn(|| client.next(&mut cluster)).for_each(&mut check);
    }
    drop(client);
    assert_eq!(cluster.budget(1).held_bytes(), 0, "a closed connection releases its budget");
    assert_eq!(
        Znodes::of(cluster.service(1)).stats().watches,
        0,
        "a closed connection has no watches"
    );
}

fn take_request(data: &mut &[u8]) -> Option<Request> {
    let opcode = data.split_off_first()?.cast_signed().into();
    let length = usize::from(*data.split_off_first()?).min(data.len());
    Some(Request { opcode, body: data.split_off(..length)?.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: &str = "zookeeper_requests";

    /// Returns one input for each group of operations.
    fn seeds() -> [(&'static str, Vec<u8>); 5] {
        let encode = |requests: &[Request]| {
            let mut input = vec![0];
            for Request { opcode, body } in requests {
                input.push(i8::try_from(*opcode).unwrap().cast_unsigned());
                input.push(body.len().try_into().unwrap());
                input.extend_from_slice(body);
            }
            input
        };
        let (create, set) = (Request::create("/a", b"x", 0), Request::set_data("/a", &[7; 70], 0));
        let reads = [Request::get_data("/a", true), Request::get_children("/", true)];
        let nodes = [
            create.clone(),
            set.clone(),
            Request::create("/a/", &[7; 70], 3),
            Request::create("/c", b"", 4).with_opcode(19),
            Request::create("/t", b"", 5).with_opcode(21).long(1),
            Request::new(103).string("/"),
            Request::new(104).string("/"),
            Request::sync("/"),
            Request::ping(),
            Request::delete("/c", -1),
        ];
        let multi = [
            Request::multi(&[create.clone(), Request::check("/a", 0), set.clone()]),
            Request::multi(&[Request::delete("/a", 1), Request::delete("/a", 1)]),
            Request::multi(&reads).with_opcode(22),
        ];
        let watches = [
            Request::exists("/a", true),
            Request::add_watch("/", true),
            create,
            Request::set_watches(0, [&["/a"], &["/b"], &["/"], &["/a"], &["/c"]]),
            Request::new(17).string("/a").int(3),
            set,
            Request::new(18).string("/").int(5),
        ];
        let acls = [
            Request::auth("digest", "ann:secret"),
            Request::create_with_acl("/a", &[(31, "auth", ""), (1, "ip", "10.0.0.0/8")]),
            Request::get_acl("/a"),
            Request::set_acl("/a", &[(1, "sasl", "ann")], 0),
            Request::new(107),
            Request::new(102).string(""),
            Request::new(102).string(r#"username="ann",nonce="a\"b",nc=00000001,response=0"#),
        ];
        let handshake = Request::new(0).int(44).int(0).long(0).int(9_000).long(0);
        let raw = handshake.buffer(Some(&[0; 16])).int(8).int(-2).int(11).int(-1);
        [
            ("nodes", encode(&nodes)),
            ("multi", encode(&multi)),
            ("watches", encode(&watches)),
            ("acls", encode(&acls)),
            ("handshake", [&[1], &raw.body[..]].concat()),
        ]
    }

    /// `HOLDFAST_REWRITE_GOLDEN=1` adds the seeds to the inputs that fuzzing has found.
    #[test]
    fn corpus_is_served_in_order_and_releases_its_memory() {
        if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
            std::fs::create_dir_all(support::corpus::dir(TARGET)).unwrap();
            for (name, input) in seeds() {
                std::fs::write(support::corpus::dir(TARGET).join(name), input).unwrap();
            }
        }
        support::corpus::replay(TARGET, seeds().len(), zookeeper_requests);
    }

    #[test]
    fn seeds_with_one_changed_byte_are_served_in_order() {
        for (_, seed) in seeds() {
            for position in (1..seed.len()).step_by(7) {
                let mut input = seed.clone();
                input[position] ^= [0x01, 0x80, 0xff][position % 3];
                zookeeper_requests(&input);
            }
        }
    }
}
