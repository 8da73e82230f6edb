//! Tests of the named clusters (contexts) in `contexts.toml`, and of how they combine with flags
//! and environment variables.

use super::start;
use crate::support::{Dir, Node, dead_endpoint, holdfast, run};

/// Regression test: `del --all --context test` deleted the keys of the cluster in
/// `HOLDFAST_ENDPOINTS`.
#[test]
fn context_that_conflicts_with_the_endpoints_variable_is_rejected() {
    let node = Node::start();
    let (live, dead) = (&node.endpoint, dead_endpoint());
    let contexts = format!("test.endpoints = '{dead}'\nsame.endpoints = ['{dead}', '{live}']\n");
    let file = node.files().write("contexts.toml", contexts);
    let client = |arguments: &[&str]| {
        let mut command = node.client(arguments);
        command.env("HOLDFAST_CONTEXTS", &file);
        command
    };
    node.put("precious", "1");
    let parts = ["context `test`", &dead, "HOLDFAST_ENDPOINTS", live, "--endpoints"];
    run(&mut client(&["del", "--all", "--context", "test"])).expect(2, &parts);
    run(client(&["del", "--all"]).env("HOLDFAST_CONTEXT", "test")).expect(2, &parts);
    run(&mut client(&["get", "precious", "--context", "test", "--endpoints", live])).expect(0, &[]);
    // `HOLDFAST_ENDPOINTS` may list a subset of the context's endpoints.
    run(&mut client(&["get", "precious", "--context", "same"])).expect(0, &[]);
    run(client(&["get", "precious", "--context", "same"]).env_remove("HOLDFAST_ENDPOINTS"))
        .expect(0, &[]);
}

/// Regression test: certificates and logins from the environment silently replaced those of the
/// context.
#[test]
fn credentials_that_conflict_with_the_context_are_rejected() {
    let dir = Dir::new();
    let settings = "cacert = 'a'\ncert = 'b'\nkey = 'c'\nuser = 'root'\npassword_file = 'd'";
    let file = dir.write("contexts.toml", format!("[prod]\n{settings}\n"));
    for (variable, flag) in [
        ("HOLDFAST_CACERT", "--cacert"),
        ("HOLDFAST_CERT", "--cert"),
        ("HOLDFAST_KEY", "--key"),
        ("HOLDFAST_USER", "--user"),
        ("HOLDFAST_TOKEN_FILE", "--token-file"),
        ("HOLDFAST_PASSWORD_FILE", "--password-file"),
    ] {
        let mut get = dir.command(&["get", "k", "--context", "prod"]);
        get.env("HOLDFAST_CONTEXTS", &file).env(variable, "other");
        run(&mut get).expect(2, &[&format!("conflicts with {variable}=other"), flag]);
        // Passing the flag resolves the conflict between the context and the environment variable.
        // The command then gets as far as reading the missing password or token file.
        run(get.args([flag, "explicit"])).expect(2, &["No such file"]);
    }
}

#[test]
fn variables_supply_what_the_context_omits() {
    let node = start();
    node.files().write("contexts", "named.user = 'root'\nhome.password_file = '~/password'");
    let script = "set -e; export HOLDFAST_CONTEXTS=contexts HOME=$PWD
        HOLDFAST_PASSWORD_FILE=password $H get app/a --context named
        HOLDFAST_USER=root $H get app/a --context home
        HOLDFAST_USER=root HOLDFAST_PASSWORD_FILE=./password $H get app/a --context home
        HOLDFAST_CONTEXTS=<(cat contexts) $H lock job --context home --user root -- echo locked";
    assert_eq!(node.shell(script).expect(0, &[]).text(), "1\n1\n1\nlocked\n");
}

/// Regression test: a missing quote was reported as "invalid float, expected nothing", without a
/// line number.
#[test]
fn syntax_error_in_the_contexts_file_names_its_line() {
    let dir = Dir::new();
    for (line, parts) in [
        ("endpoints = 127.0.0.1:1", ["line 2", "quotes"]),
        ("cacert = ''", ["[p] cacert", "must not be empty"]),
        ("endpoints = []", ["[p] endpoints", "must not be empty"]),
    ] {
        let file = dir.write("contexts.toml", format!("[p]\n{line}\n"));
        run(holdfast(&["get", "k", "--context", "p"]).env("HOLDFAST_CONTEXTS", &file))
            .expect(2, &parts);
    }
}
