//! Tests that each way to set a password keeps the SCRAM verifier in step with it.

use client::ClientOptions;
use data_encoding::BASE64;
use kit::cluster::Port;
use serde_json::{Value, json};
use state::Record;
use support::password::{PasswordHash, scram_verifier};

use crate::support::http::post;
use crate::support::{Node, PASSWORD, words};

/// Asserts that `app` has the verifier of `password`, or no part of a verifier.
#[track_caller]
fn assert_verifier(node: &Node, password: Option<&str>) {
    let (hash, verifier) = node.with_client(ClientOptions::default(), async |client| {
        let read =
            async |key: Vec<u8>| client.get(key).await.unwrap().item.map_or_default(|it| it.value);
        let mut verifier = Vec::new();
        for key in Record::scram_keys("app") {
            verifier.extend(read(key).await);
        }
        (read(Record::User("app").to_key()).await, verifier)
    });
    assert_eq!(verifier, password.map_or_default(|it| scram_verifier(it, &hash)));
}

#[test]
fn commands_and_restores_keep_the_verifier_of_the_current_password() {
    let (node, empty) = (Node::start(), Node::start());
    node.text(&words("user add app --new-password-file password"));
    assert_verifier(&node, Some(PASSWORD));
    let backup = node.save();
    empty.restore(&backup, &[]).expect(0, &[]);
    assert_verifier(&empty, Some(PASSWORD));

    node.files().write("next", "another password\n");
    node.text(&words("user password app --new-password-file next"));
    assert_verifier(&node, Some("another password"));
    node.restore(&backup, &[]).expect(0, &["password and tokens: app"]);
    assert_verifier(&node, Some("another password"));
    node.text(&words("user remove app"));
    assert_verifier(&node, None);
}

#[test]
fn etcd_api_stores_a_verifier_only_for_a_password_in_clear_text() {
    let (node, etcd) = Node::listening(Port::Etcd, &[]);
    let call = |method: &str, body: Value| {
        let (status, text) = post(&etcd, &format!("/v3/auth/user/{method}"), &body.to_string());
        assert_eq!(status, 200, "{text}");
    };
    call("add", json!({ "name": "app", "password": "first" }));
    assert_verifier(&node, Some("first"));
    let hash = BASE64.encode(&PasswordHash::bcrypt("second", [0; 16]).unwrap().to_bytes());
    call("changepw", json!({ "name": "app", "hashedPassword": hash }));
    assert_verifier(&node, None);
    call("changepw", json!({ "name": "app", "password": "third" }));
    assert_verifier(&node, Some("third"));
    call("delete", json!({ "name": "app" }));
    assert_verifier(&node, None);
}
