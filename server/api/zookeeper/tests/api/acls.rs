//! ACLs, the schemes that prove an identity, and admission to a cluster that has users.

use data_encoding::HEXLOWER;
use md5::{Digest, Md5};
use protocol::{Error, ErrorCode, Login, Origin};
use service::authenticator::{Caller, Proof};
use state::Record;

use crate::harness::*;

/// The identity of `super:test`: `printf super:test | openssl sha1 -binary | base64`.
const DIGEST: &str = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";

fn acl_of(client: &mut Client, path: &str) -> Vec<String> {
    let mut body = client.ok(&Request::get_acl(path));
    body.list(|it| Ok(format!("{} {} {}", it.i32()?, text(it), text(it)))).unwrap()
}

fn who_am_i(client: &mut Client) -> Vec<String> {
    client.ok(&Request::new(107)).list(|it| Ok(format!("{} {}", text(it), text(it)))).unwrap()
}

/// The caller for a certificate that names `user`.
pub(crate) fn certified(user: &str) -> Caller {
    Caller::User { name: user.into(), proof: Proof::Certificate { names: vec![user.into()] } }
}

/// Runs the client's side of DIGEST-MD5, and returns the code of the last reply.
pub(crate) fn sasl(client: &mut Client, user: &str, password: &str) -> i32 {
    sasl_with(client, (user, password), "zk-sasl-md5", "")
}

/// Like [`sasl`], with another realm and `extra` directives. An empty realm is omitted.
pub(crate) fn sasl_with(
    client: &mut Client,
    (user, password): (&str, &str),
    realm: &str,
    extra: &str,
) -> i32 {
    let challenge = text(&mut client.ok(&Request::new(102).string("")));
    let nonce = challenge.split("nonce=\"").nth(1).unwrap().split('"').next().unwrap();
    let hex = |bytes: &[u8]| HEXLOWER.encode(&Md5::digest(bytes));
    let secret = Md5::digest(format!("{user}:{realm}:{password}"));
    let key = hex(&[&secret[..], format!(":{nonce}:abc").as_bytes()].concat());
    let proof = |method: &str| {
        let request = hex(format!("{method}:zookeeper/zk-sasl-md5").as_bytes());
        hex(format!("{key}:{nonce}:00000001:abc:auth:{request}").as_bytes())
    };
    let realm = if realm.is_empty() { String::new() } else { format!("realm=\"{realm}\",") };
    let response = format!(
        "username=\"{user}\",{realm}nonce=\"{nonce}\",nc=00000001,cnonce=\"abc\",\
         digest-uri=\"zookeeper/zk-sasl-md5\",qop=auth,{extra}response={}",
        proof("AUTHENTICATE")
    );
    let mut reply = client.call(&Request::new(102).string(&response));
    if reply.code == OK {
        assert_eq!(text(&mut reply.body), format!("rspauth={}", proof("")));
    }
    reply.code
}

/// Sends an `auth` request, and answers its login with `result` in place of the transport.
fn log_in(client: &mut Client, request: &Request, result: Option<Caller>) -> (Login, i32) {
    client.send(request);
    let login = client.raw.connection.take_login().unwrap().login.unwrap();
    let rejection = Error::not_done(ErrorCode::Unauthenticated, "wrong credentials");
    client.raw.connection.logged_in(result.ok_or(rejection));
    (login, client.reply().unwrap().code)
}

#[test]
fn each_operation_needs_its_own_permission() {
    let mut client = Ensemble::start(1).open(1);
    for granted in [0, 1, 2, 4, 8, 16] {
        let (path, child) = (format!("/{granted}"), format!("/{granted}/child"));
        let acl = [(granted, "world", "anyone")];
        client.create(&path, PERSISTENT);
        client.create(&child, PERSISTENT);
        client.ok(&Request::set_acl(&path, &acl, -1));
        let needs = [
            (1, Request::exists(&path, false)),
            (1, Request::get_data(&path, false)),
            (1, Request::get_children(&path, false)),
            (1, Request::new(104).string(&path)),
            (1 | 16, Request::get_acl(&path)),
            (2, Request::set_data(&path, b"", -1)),
            (4, Request::create(&format!("{path}/new"), b"", PERSISTENT)),
            (8, Request::delete(&child, -1)),
            (16, Request::set_acl(&path, &acl, -1)),
        ];
        for (needed, request) in needs {
            let expected = if granted & needed == 0 { NO_AUTH } else { OK };
            assert_eq!(client.code(&request), expected, "{granted}: {request:?}");
        }
        let mut checked = client.ok(&Request::multi(&[Request::check(&path, -1)]));
        assert_eq!(result_header(&mut checked).unwrap().1 == NO_AUTH, granted != 1);
    }
}

#[test]
fn auth_scheme_stands_for_the_digests_of_the_client() {
    let ensemble = Ensemble::start(1);
    let (mut owner, mut other) = (ensemble.open(1), ensemble.open(1));
    let create = Request::create_with_acl("/a", &[(31, "auth", ""), (1, "world", "anyone")]);
    assert_eq!(owner.code(&create), INVALID_ACL);
    owner.ok(&Request::auth("digest", "super:test"));
    other.ok(&Request::auth("digest", "super:guess"));
    owner.ok(&create);
    assert_eq!(who_am_i(&mut owner), ["ip 10.0.0.1", "digest super"]);
    assert_eq!(acl_of(&mut owner, "/a"), [&format!("31 digest {DIGEST}"), "1 world anyone"]);
    assert_eq!(acl_of(&mut other, "/a"), ["31 digest super:x", "1 world anyone"]);
    let write = Request::set_data("/a", b"", -1);
    assert_eq!([owner.code(&write), other.code(&write)], [OK, NO_AUTH]);
    assert_eq!(ensemble.resume(1, &owner).code(&write), NO_AUTH, "identities do not move");
}

#[test]
fn identity_applies_only_to_the_requests_after_it() {
    let mut client = Ensemble::start(1).open(1);
    client.ok(&Request::create_with_acl("/a", &[(31, "digest", DIGEST)]));
    let (read, write) = (Request::get_data("/a", false), Request::set_data("/a", b"", -1));
    for request in [&write, &read, &Request::auth("digest", "super:test"), &write, &read] {
        client.raw.send(request);
    }
    assert_eq!([(); 5].map(|()| client.reply().unwrap().code), [NO_AUTH, NO_AUTH, OK, OK, OK]);
}

#[test]
fn address_and_certificate_are_identities() {
    let ensemble = Ensemble::start(1);
    let mut near = ensemble.open(1);
    let far = ensemble.dial(1, |peer| {
        (peer.address, peer.subject) = (([10, 1, 0, 1], 1).into(), Some("CN=ann".into()));
    });
    let mut far = far.handshake(NEW, 0).unwrap();
    near.ok(&Request::create_with_acl("/ip", &[(1, "ip", "10.0.0.0/16")]));
    near.ok(&Request::create_with_acl("/x509", &[(1, "x509", "CN=ann")]));
    let reads = ["/ip", "/x509"].map(|path| Request::get_data(path, false));
    assert_eq!(reads.each_ref().map(|read| near.code(read)), [OK, NO_AUTH]);
    assert_eq!(reads.each_ref().map(|read| far.code(read)), [NO_AUTH, OK]);
}

#[test]
fn superuser_bypasses_acls_but_cannot_be_named_in_one() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.super_digest = Some(DIGEST.into());
    let mut client = ensemble.open(1);
    client.ok(&Request::create_with_acl("/a", &[(0, "world", "anyone")]));
    client.ok(&Request::auth("digest", "super:guess"));
    assert_eq!(client.code(&Request::set_data("/a", b"", -1)), NO_AUTH);
    client.ok(&Request::auth("digest", "super:test"));
    client.set("/a", b"");
    for (scheme, id) in [("super", ""), ("unknown", "a"), ("world", "all"), ("ip", "host")] {
        assert_eq!(client.code(&Request::set_acl("/a", &[(1, scheme, id)], -1)), INVALID_ACL);
    }
}

#[test]
fn unknown_scheme_and_missing_certificate_fail_and_close() {
    let ensemble = Ensemble::start(1);
    for scheme in ["unknown", "super", "sasl", "x509"] {
        let mut client = ensemble.open(1);
        assert_eq!(client.code(&Request::auth(scheme, "")), AUTH_FAILED, "{scheme}");
        client.assert_closes();
    }
}

#[test]
fn sasl_proves_a_user_only_with_the_right_password() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.sasl_users = "ann:secret\nsuper:root".parse().unwrap();
    let [mut ann, mut root, mut guesser] = [1; 3].map(|node| ensemble.open(node));
    assert_eq!([sasl(&mut ann, "ann", "secret"), sasl(&mut root, "super", "root")], [OK, OK]);
    ann.ok(&Request::create_with_acl("/a", &[(31, "auth", "")]));
    assert_eq!(acl_of(&mut ann, "/a"), ["31 sasl ann"]);
    // Regression: by default, the user `super` bypassed all ACLs.
    assert_eq!(root.code(&Request::get_data("/a", false)), NO_AUTH);
    assert_eq!(guesser.code(&Request::get_data("/a", false)), NO_AUTH);
    assert_eq!(sasl(&mut guesser, "ann", "guess"), AUTH_FAILED);
    guesser.assert_closes();
}

#[test]
fn only_the_configured_sasl_superuser_bypasses_acls() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.sasl_users = "ann:secret\nsuper:secret".parse().unwrap();
    ensemble.open(1).ok(&Request::create_with_acl("/a", &[(31, "digest", DIGEST)]));
    for (superuser, codes) in [(Some("ann"), [OK, NO_AUTH]), (None, [NO_AUTH, NO_AUTH])] {
        ensemble.options.sasl_superuser = superuser.map(str::to_owned);
        let read = |user| {
            let mut client = ensemble.open(1);
            assert_eq!(sasl(&mut client, user, "secret"), OK);
            client.code(&Request::get_data("/a", false))
        };
        assert_eq!(["ann", "super"].map(read), codes);
    }
}

#[test]
fn required_sasl_closes_other_clients_and_ends_their_sessions() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.sasl_users = "ann:secret".parse().unwrap();
    ensemble.options.requires_sasl = true;
    let (mut ann, mut other) = (ensemble.open(1), ensemble.open(1));
    other.ok(&Request::auth("digest", "ann:secret"));
    assert_eq!(other.code(&Request::get_data("/", false)), AUTHENTICATION_REQUIRED);
    other.assert_closes();
    drop(other);
    assert_eq!(sasl(&mut ann, "ann", "secret"), OK);
    ann.create("/a", PERSISTENT);
    assert_eq!(ensemble.sessions_and_ephemerals(), (1, 0));
}

#[test]
fn cluster_with_users_admits_only_users_unless_it_is_told_otherwise() {
    let mut ensemble = Ensemble::start(1);
    ensemble.store(Record::User("ann"));
    let (write, digest) = (Request::set_data("/", b"", -1), Request::auth("digest", "ann:pw"));

    let mut guesser = ensemble.open(1);
    let login = Login::Password { user: "ann".into(), password: "pw".into() };
    assert_eq!(log_in(&mut guesser, &digest, None), (login, OK));
    assert_eq!(guesser.code(&write), AUTHENTICATION_REQUIRED);
    guesser.assert_closes();
    let rejected = log_in(&mut ensemble.open(1), &Request::auth("token", "t"), None);
    assert_eq!(rejected, (Login::Token("t".into()), AUTH_FAILED));

    let mut ann = ensemble.open(1);
    log_in(&mut ann, &digest, Some(certified("ann")));
    ann.ok(&write);
    ensemble.dial(1, |peer| peer.caller = certified("ann")).handshake(NEW, 0).unwrap().ok(&write);

    ensemble.options.admits_anonymous = true;
    ensemble.open(1).ok(&write);
}

/// Regression test: a persistent watch kept reporting paths to a user that had been deleted.
#[test]
fn deleted_user_can_neither_read_nor_write_nor_watch() {
    let ensemble = Ensemble::start(1);
    ensemble.store(Record::User("ann"));
    ensemble.store(Record::User("bob"));
    let open = |user| ensemble.dial(1, |it| it.caller = certified(user)).handshake(NEW, 0).unwrap();
    let [mut reader, mut writer, mut watcher, mut bob] = ["ann", "ann", "ann", "bob"].map(open);
    watcher.ok(&Request::add_watch("/", true));
    let (origin, key) = (Origin::NONE, Record::User("ann").to_key().into());
    ensemble.native(Caller::Administrator, protocol::Request::Delete { origin, key }).unwrap();
    reader.send(&Request::get_data("/", false));
    reader.assert_closes();
    writer.send(&Request::create("/written", b"", PERSISTENT));
    writer.assert_closes();
    bob.create("/secret", PERSISTENT);
    assert!(watcher.next().is_none());
    assert_eq!(bob.children("/"), ["secret", "zookeeper"]);
}

/// Regression: a node enforced an ACL before it was on its own disk, and had no trace of the ACL
/// after a power loss.
#[test]
fn new_acl_is_enforced_only_once_it_survives_a_power_loss() {
    let ensemble = Ensemble::start(3);
    let leader = ensemble.cluster().leader();
    let mut client = ensemble.open(leader);
    ensemble.wait(100);
    let start_ms = ensemble.cluster().now_ms();
    ensemble.cluster().disk(leader).stall(200_000);
    client.create("/a", PERSISTENT);
    assert!(ensemble.cluster().now_ms() < start_ms + 100);
    client.ok(&Request::set_acl("/a", &[(2, "world", "anyone")], -1));
    assert!(ensemble.cluster().now_ms() >= start_ms + 200);
}
