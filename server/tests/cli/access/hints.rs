//! Tests of what errors and hints repeat from the user's input.

use super::start;
use crate::support::{Certificates, Dir, Node, layout, run, words};

const NAME: &str = "u$(id);x";

/// Regression test: hints put names into commands without quotes, so pasting one ran a part of it.
#[test]
fn names_in_suggested_commands_are_quoted() {
    let (node, quoted) = (start(), format!("'{NAME}'"));
    let root = |line: &str| node.run_as("root", &words(&line.replace("NAME", NAME)));
    root("user add NAME --role NAME --no-password").expect(0, &[&format!("role grant {quoted} ")]);
    root("role revoke NAME read --all").expect(3, &[&format!("role show {quoted}`")]);
    root("user token NAME --revoke 00000000").expect(3, &[&format!("user show {quoted}`")]);
    let token = root("user token NAME -o json").expect(0, &[]).json();
    root(&format!("user token root --revoke {}", token["id"].as_str().unwrap()))
        .expect(3, &[&format!("user token {quoted} --revoke")]);

    let dir = Dir::with(&[(NAME, "tickTime=2000\ndataDir=/data\nclientPort=2181\n")]);
    dir.run(&["config", "check", "--config", NAME])
        .expect(2, &[&format!("config from-zookeeper {quoted}`")]);
}

/// Regression test: a node's refusal put the name of a certificate into a command without quotes.
#[test]
fn name_of_an_unknown_certificate_is_quoted() {
    let certificates = Certificates::new();
    let node = Node::of(layout(1).flags(certificates.of_node()));
    let add = words("user add root --role admin --no-password");
    run(node.client(&add).args(certificates.of_new_user("admin"))).expect(0, &[]);
    run(node.client(&["get", "key"]).args(certificates.of_new_user(NAME)))
        .expect(1, &[&format!("user add '{NAME}'`")]);
}

/// Regression test: `config print` showed the superuser's digest, and an error showed a password
/// that was given in its place.
#[test]
fn digest_of_the_superuser_is_never_printed() {
    let (dir, hash) = (Dir::new(), "D/InIHSb7yEEbrWz8b9l71RjZJU=");
    for (secret, code) in [(hash, 0), ("hunter2", 2)] {
        let digest = format!("zookeeper_super_digest = 'super:{secret}'");
        dir.write("node.toml", format!("zookeeper_listen = '127.0.0.1:2181'\n{digest}\n"));
        for format in ["plain", "json"] {
            let printed = dir.run(&["config", "print", "--config", "node.toml", "-o", format]);
            let output = format!("{}{}", printed.text(), printed.stderr);
            assert_eq!(printed.code, Some(code), "{output}");
            assert!(output.contains("<hidden>") && !output.contains(secret), "{output}");
        }
    }
}

/// Regression test: `role revoke` exited with 0, although a wider grant kept the access.
#[test]
fn revocation_names_a_wider_grant_that_remains() {
    let node = Node::start();
    let role = |line: &str| node.run(&words(&format!("role {line}")));
    for grant in ["read --prefix app/", "read,write --name app/secret", "read --name app/own"] {
        role(&format!("grant r {grant}")).expect(0, &[]);
    }
    role("revoke r write --name app/secret").expect(0, &[]);
    role("revoke r read --name app/secret").expect(4, &["`read keys with prefix app/`"]);
    role("revoke r read --prefix app/").expect(0, &[]);
    assert_eq!(role("show r").text(), "read key app/own\n");
}
