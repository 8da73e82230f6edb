//! Golden bytes. The client shares its constants and primitives with the server, so only these
//! tests catch a mistake that both make.

use data_encoding::HEXLOWER;

use super::*;
use crate::codes::op;

const PATH: &str = "00000002 2f61";
const DATA: &str = "00000001 78";
/// One entry that grants all permissions to `world:anyone`.
const ACL: &str = "00000001 0000001f 00000005 776f726c64 00000006 616e796f6e65";
const PASSWORD: &str = "00000010 00000000000000000000000000000009";
const SESSION: Session = Session { id: 8, password: 9, timeout_ms: 0x1000, is_read_only: true };

/// Returns a packet whose body has these hexadecimal digits.
fn packet(digits: &str) -> BytesMut {
    let digits = digits.replace(' ', "");
    let digits = format!("{:08x}{digits}", digits.len() / 2);
    HEXLOWER.decode(digits.as_bytes()).unwrap()[..].into()
}

fn received(digits: &str) -> Decoder {
    take_packet(&mut packet(digits)).unwrap().unwrap()
}

#[test]
fn requests_have_their_golden_bytes() {
    let create = || Request::create("/a", b"x", flags::EPHEMERAL | flags::SEQUENTIAL);
    let (multi, end) = (Request::multi(&[Request::check("/a", 5)]), "ffffffff 01 ffffffff");
    let watches = Request::set_watches(5, [&["/a"], &[], &[], &[], &[]]);
    for (request, digits) in [
        (create(), format!("0000000f {PATH} {DATA} {ACL} 00000003")),
        (create().with_opcode(op::CREATE), format!("00000001 {PATH} {DATA} {ACL} 00000003")),
        (Request::create_with_acl("/a", &[]), format!("0000000f {PATH} ffffffff {:016}", 0)),
        (Request::delete("/a", ANY_VERSION), format!("00000002 {PATH} ffffffff")),
        (Request::exists("/a", true), format!("00000003 {PATH} 01")),
        (Request::get_data("/a", false), format!("00000004 {PATH} 00")),
        (Request::set_data("/a", b"x", 5), format!("00000005 {PATH} {DATA} 00000005")),
        (Request::get_acl("/a"), format!("00000006 {PATH}")),
        (Request::set_acl("/a", Request::OPEN_ACL, 5), format!("00000007 {PATH} {ACL} 00000005")),
        (Request::sync("/a"), format!("00000009 {PATH}")),
        (Request::ping(), "0000000b".into()),
        (Request::get_children("/a", true), format!("0000000c {PATH} 01")),
        (multi, format!("0000000e 0000000d 00 ffffffff {PATH} 00000005 {end}")),
        (Request::auth("x", "/a"), format!("00000064 00000000 {DATA} {PATH}")),
        (watches, format!("00000069 0000000000000005 00000001 {PATH} {:032}", 0)),
        (Request::add_watch("/a", true), format!("0000006a {PATH} 00000001")),
        (Request::close(), "fffffff5".into()),
    ] {
        let mut out = BytesMut::new();
        request.encode(7, &mut out);
        assert_eq!(out, packet(&format!("00000007 {digits}")), "{request:?}");
    }
}

#[test]
fn handshake_has_its_golden_bytes() {
    let (mut out, session) = (BytesMut::new(), format!("00001000 0000000000000008 {PASSWORD}"));
    SESSION.encode(7, &mut out);
    assert_eq!(out, packet(&format!("00000000 0000000000000007 {session} 01")));
    assert_eq!(Session::decode(received(&format!("00000000 {session} 01"))), Ok(SESSION));
    let writable = Session { is_read_only: false, ..SESSION };
    assert_eq!(Session::decode(received(&format!("00000000 {session}"))), Ok(writable));
}

#[test]
fn reply_and_event_have_their_golden_bytes() {
    let reply = Reply::decode(received("00000007 0000000000000005 ffffff9b")).unwrap();
    assert_eq!((reply.xid, reply.code, reply.event()), (7, code::NO_NODE, Ok(None)));
    assert_eq!((reply.raise(4), reply.raise(6)), (5, 6));
    let event = format!("ffffffff ffffffffffffffff 00000000 00000002 00000003 {PATH}");
    let reply = Reply::decode(received(&event)).unwrap();
    assert_eq!(reply.event(), Ok(Some(Event { zxid: u64::MAX, kind: 2, path: "/a".into() })));
    assert_eq!(reply.raise(4), 4);
}

#[test]
fn incomplete_packet_is_left_and_negative_length_is_malformed() {
    let whole = packet(PATH);
    assert!((0..whole.len()).all(|end| take_packet(&mut whole[..end].into()).unwrap().is_none()));
    assert!(take_packet(&mut [0xff; 4][..].into()).is_err());
}
