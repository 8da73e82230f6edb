//! The rows of ZooKeeper's protocol. Its calls are the operation codes in `znode::codes::op`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use znode::codes::op;
use zookeeper::simulated::{Client, Packet, Request, Session, peer};
use zookeeper::{Options, Peer};

use super::{Actor, Answer, Need, Row, Target, constants};

const NO_AUTH: i32 = -102;
const NOT_READ_ONLY: i32 = -119;
const AUTHENTICATION_REQUIRED: i32 = -124;

/// Returns the name of each operation. `ERROR` occurs only in replies.
pub(super) fn all() -> BTreeMap<i32, String> {
    let codes =
        constants(include_str!("../../../../../core/znode/src/codes.rs"), "i32").into_iter();
    let codes = codes.map(|(name, value)| (value.parse().unwrap(), name.to_owned()));
    codes.filter(|(code, _)| *code != op::ERROR).collect()
}

pub(super) fn rows() -> Vec<Row<Request>> {
    let watches = |opcode| Request::new(opcode).string("/closed").int(3);
    let restore = Request::set_watches(0, [&["/closed"], &[], &[], &[], &[]]);
    let mut rows = vec![
        (Need::Anyone, Request::ping()),
        (Need::Anyone, Request::close()),
        (Need::Anyone, Request::auth("ip", "")),
        (Need::Anyone, Request::new(op::SASL).string("")),
        (Need::User, Request::sync("/")),
        (Need::User, Request::new(op::WHO_AM_I)),
        (Need::User, Request::new(op::RECONFIG)),
        (Need::User, Request::new(op::GET_EPHEMERALS).string("/")),
        // Outside a `multi`, a check is unimplemented.
        (Need::User, Request::check("/closed", -1)),
        // ACLs apply to the events of these watches.
        (Need::User, Request::add_watch("/closed", true)),
        (Need::User, restore.clone()),
        (Need::User, restore.with_opcode(op::SET_WATCHES)),
        (Need::User, watches(op::CHECK_WATCHES)),
        (Need::User, watches(op::REMOVE_WATCHES)),
    ];
    rows.extend(znodes("/open", Request::OPEN_ACL).map(|request| (Need::User, request)));
    rows.extend(znodes("/closed", OWNER_ACL).map(|request| (Need::Acl, request)));
    let names = all();
    let row = |(need, probe): (_, Request)| Row { call: names[&probe.opcode].clone(), need, probe };
    rows.into_iter().map(row).collect()
}

pub(super) const OWNER_ACL: &[(i32, &str, &str)] = &[(31, "x509", "CN=owner")];

/// The requests that the ACL of `path` governs. The delete names a wrong version, so that its znode
/// stays.
fn znodes(path: &str, acl: &[(i32, &str, &str)]) -> [Request; 16] {
    let child = format!("{path}/child");
    let create = |flags| Request::create(&child, b"", flags);
    [
        create(0),
        create(0).with_opcode(op::CREATE),
        create(4).with_opcode(op::CREATE_CONTAINER),
        create(5).with_opcode(op::CREATE_TTL).long(1),
        Request::delete(&child, 99),
        Request::set_data(path, b"", -1),
        Request::set_acl(path, acl, -1),
        Request::multi(&[Request::check(path, -1)]),
        Request::multi(&[Request::set_data(path, b"", -1)]),
        Request::exists(path, false),
        Request::get_data(path, false),
        Request::get_acl(path),
        Request::get_children(path, false),
        Request::get_children(path, false).with_opcode(op::GET_CHILDREN),
        Request::new(op::GET_ALL_CHILDREN_NUMBER).string(path),
        Request::multi(&[Request::get_data(path, false)]).with_opcode(op::MULTI_READ),
    ]
}

pub(super) fn create_znodes(target: &Target<'_>, owner: &Actor) {
    for (path, acl) in [("/open", Request::OPEN_ACL), ("/closed", OWNER_ACL)] {
        for path in [path.to_owned(), format!("{path}/child")] {
            assert_eq!(ask(target, owner, &Request::create_with_acl(&path, acl)), Answer::Served);
        }
    }
}

pub(super) fn connect(target: &Target<'_>, actor: &Actor) -> Client {
    static CONNECTIONS: AtomicU64 = AtomicU64::new(1);
    let (caller, subject) = (actor.caller.clone(), Some(format!("CN={}", actor.who.name())));
    let peer = Peer { caller, subject, ..peer(CONNECTIONS.fetch_add(1, Ordering::Relaxed)) };
    let sasl_users = "ann:secret".parse().unwrap();
    let options = Options { serves_read_only: true, sasl_users, ..Options::default() };
    let now_ms = target.cluster.simulated().now_ms();
    let service = target.cluster.simulated().service(target.node).clone();
    let mut client = Client::new(&service, &options, &peer, now_ms);
    client.send_handshake(Session { is_read_only: true, ..Session::default() }, 0);
    client
}

pub(super) fn ask(target: &Target<'_>, actor: &Actor, request: &Request) -> Answer {
    let mut client = connect(target, actor);
    client.send(request);
    let reply = target.await_answer(|now_ms| {
        let packet = client.poll(now_ms)?;
        if let Packet::Reply(reply) = packet { Some(reply) } else { None }
    });
    let Some(mut reply) = reply else { return Answer::Undecided("no reply".to_owned()) };
    if reply.code == 0 && [op::MULTI, op::MULTI_READ].contains(&request.opcode) {
        // The code of the first operation follows its type and a flag.
        reply.code = reply.body.i32().and(reply.body.bool()).and(reply.body.i32()).unwrap();
    }
    if reply.code == NOT_READ_ONLY {
        return Answer::Undecided("the node is read-only".to_owned());
    }
    let is_refused = [NO_AUTH, AUTHENTICATION_REQUIRED].contains(&reply.code);
    if is_refused { Answer::Refused } else { Answer::Served }
}
