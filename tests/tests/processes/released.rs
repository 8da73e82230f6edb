//! Backward compatibility with earlier releases: data directories, the wire protocol and client
//! programs.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::BytesMut;
use data_encoding::HEXLOWER;
use kit::cluster::{Cluster, Layout};
use kit::{Capability, require};
use tests::cluster::{Observe, WAIT_TIMEOUT};

use super::{STABLE, nodes, one_node, run};

mod contents;
mod logs;
mod named_logs;
mod set;

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

/// Extracts `archive` into `dir`. Returns `None` if the test must be skipped.
fn unpack(archive: &Path, dir: &Path) -> Option<()> {
    ["tar", "xz"].map(Capability::Program).into_iter().all(require).then_some(())?;
    let mut tar = Command::new("tar");
    kit::tool::run(tar.arg("-xJf").arg(archive).arg("-C").arg(dir)).expect("`xz` works");
    Some(())
}

/// Starts nodes from the data directories in `archive`. Returns `None` if the test must be skipped.
fn unpacked(archive: &Path, layout: Layout) -> Option<Cluster> {
    let mut cluster = Cluster::new(layout);
    unpack(archive, cluster.dir())?;
    cluster.start_all();
    Some(cluster)
}

/// Runs the example programs of the release at commit 6152b35 against data written by that release.
#[test]
fn programs_of_6152b35_run_on_the_data_of_6152b35() {
    run(async {
        let flags = ["--slot-bytes", "1MiB", "--value-bytes-max", "128KiB"];
        let layout = nodes(3).flags(flags).flags(STABLE);
        let Some(cluster) = unpacked(&golden("6152b35/plain.tar.xz"), layout) else { return };
        cluster.leader().await;
        let programs = [
            (env!("CARGO_BIN_EXE_kv-of-6152b35"), "swapped: true"),
            (env!("CARGO_BIN_EXE_lock-of-6152b35"), "done"),
        ];
        for (program, expected) in programs {
            let output = Command::new(program).args(cluster.endpoints()).output().unwrap();
            let message = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() && message.contains(expected), "{program}: {message}");
        }
        cluster.converged().await;
    });
}

/// Replays requests recorded with the release at commit 6152b35, in protocol version 1. The
/// responses must match the recorded ones.
#[test]
fn recorded_exchange_with_6152b35_gets_the_same_responses() {
    run(async {
        let conversation = std::fs::read_to_string(golden("6152b35/conversation.txt")).unwrap();
        let cluster = Cluster::start(nodes(1).flags(["--advertise", "golden:1"]));
        cluster.leader().await;
        let mut client = Client::connect(&cluster.endpoint(1));
        let (mut what, mut sent) = ("", Vec::new());
        for line in conversation.lines() {
            match line.split_once(' ') {
                Some(("#", text)) => what = text,
                Some((">", frame)) => {
                    sent = bytes(frame);
                    client.stream.write_all(&sent).unwrap();
                }
                Some(("<", reply)) => {
                    let (request, expected) = reply.split_once(' ').expect("an id and a reply");
                    let request = request.parse().unwrap();
                    let mut reply = client.reply(request);
                    // This read follows an unanswered acquire, and may overtake it.
                    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
                    while what == "who holds it"
                        && !fits(&reply, expected)
                        && tokio::time::Instant::now() < deadline
                    {
                        client.stream.write_all(&sent).unwrap();
                        reply = client.reply(request);
                    }
                    assert!(fits(&reply, expected), "{what}: {reply:02x?}\nis not {expected}");
                }
                _ => assert_eq!(line, ""),
            }
        }
        assert!(client.early.is_empty(), "unexpected replies: {:02x?}", client.early);
    });
}

/// Upgrading from the release at commit 6152b35 requires stopping all nodes. A peer that still runs
/// that release is rejected. The rejection uses the old peer's protocol version, so that the peer
/// can log the reason.
#[test]
fn peer_of_6152b35_is_rejected_with_a_reason() {
    run(async {
        let cluster = one_node();
        cluster.leader().await;
        let mut peer = TcpStream::connect(cluster.peer_endpoint(1)).unwrap();
        peer.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        // The header of a handshake message in peer protocol version 4.
        let hello = [0, 0, 0, 0, 0xe4, 0xfb, 0xc7, 0x5d, 1, 4, 0, 0, 0, 0, 0, 0];
        peer.write_all(&hello).unwrap();
        let mut refusal = Vec::new();
        peer.read_to_end(&mut refusal).unwrap();
        assert_eq!(refusal[8..10], [2, 4], "a refusal of version 4");
        let message = String::from_utf8_lossy(&refusal[18..]);
        assert!(
            message.contains("stop all nodes, then start them all with the same release"),
            "{message}"
        );
    });
}

struct Client {
    stream: TcpStream,
    /// Replies that arrived out of order, by request id.
    early: BTreeMap<u64, Vec<u8>>,
}

impl Client {
    fn connect(endpoint: &str) -> Client {
        let stream = TcpStream::connect(endpoint).expect("the node listens");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("the timeout is not zero");
        Client { stream, early: BTreeMap::new() }
    }

    /// The kind and the body of the reply to a request.
    fn reply(&mut self, request: u64) -> Vec<u8> {
        loop {
            if let Some(reply) = self.early.remove(&request) {
                return reply;
            }
            let (answered, reply) = self.receive();
            self.early.insert(answered, reply);
        }
    }

    fn receive(&mut self) -> (u64, Vec<u8>) {
        let mut header = [0; 24];
        self.stream.read_exact(&mut header).expect("the node responds");
        let [b'H', b'F', b'D', 1, _, _, _, _, length @ .., kind, 0, 0, 0] = &header[..16] else {
            panic!("a header of version 1: {header:02x?}");
        };
        let length = u32::from_le_bytes(length.try_into().expect("four bytes"));
        let mut frame = header.to_vec();
        frame.resize(header.len() + length as usize, 0);
        self.stream.read_exact(&mut frame[24..]).expect("the node sends what it has announced");
        let checked = protocol::frame::decode(&mut BytesMut::from(&frame[..]), length);
        assert!(matches!(checked, Ok(Some(_))), "the checksum is wrong: {frame:02x?}");
        let request = u64::from_le_bytes(header[16..].try_into().expect("eight bytes"));
        let mut reply = vec![*kind];
        reply.extend_from_slice(&frame[24..]);
        (request, reply)
    }
}

/// Whether a reply matches a recorded pattern of hex bytes and named variable fields.
fn fits(reply: &[u8], expected: &str) -> bool {
    let mut rest = reply;
    for part in expected.split(' ') {
        let length = match part.split_once(':') {
            Some((_, "text")) => match rest.first_chunk() {
                Some(length) => 4 + u32::from_le_bytes(*length) as usize,
                None => return false,
            },
            Some((_, length)) => length.parse().expect("a length"),
            None if rest.starts_with(&bytes(part)) => part.len() / 2,
            None => return false,
        };
        let Some(left) = rest.get(length..) else { return false };
        rest = left;
    }
    rest.is_empty()
}

fn bytes(digits: &str) -> Vec<u8> {
    HEXLOWER.decode(digits.as_bytes()).expect("hexadecimal digits")
}
