//! Tests of reading passwords and tokens from pipes, terminals and files in other encodings.

use std::io::{Read, Write};

use serde_json::json;

use super::start;
use crate::support::PASSWORD;

/// Regression test: a password or token from a pipe was read more than once, and the later reads
/// found the pipe empty. Each new connection read it again, as did the supervisor process of
/// `holdfast lock`.
#[test]
fn secret_from_a_pipe_is_read_once() {
    let node = start();
    let output = |script: &str| node.shell(script).expect(0, &[]).text().to_owned();
    output("$H user token root --user root --password-file password >token");
    for hold in ["lock job", "elect job me", "session"] {
        // The token is the first line of stdin. The rest of stdin must reach the child command.
        let script = format!("(cat token; echo rest) | $H {hold} --token-file - -- cat");
        assert_eq!(output(&script), "rest\n");
    }
    for source in ["- <password", "<(cat password)", "/dev/stdin < <(cat password)"] {
        let script = format!("$H lock job --user root --password-file {source} -- echo ran");
        assert_eq!(output(&script), "ran\n");
    }
    output("$H user grant root other --user root --password-file <(cat password)");
    let bundle = "cat password | $H debug bundle - --config absent --user root --password-file - \
                  | tar -xO holdfast-report/status.json holdfast-report/members.json";
    let bundle = output(bundle);
    assert!(bundle.contains("\"role\": \"leader\"") && !bundle.contains("\"error\""), "{bundle}");

    // Dump the arguments and environment of both children of `holdfast lock`: the user's command,
    // and the supervisor process that owns the session.
    let visible = output(
        r#"$H lock job --user root --password-file - <password -- sh -c '
            for status in $(grep -ls "^PPid:.$PPID$" /proc/[0-9]*/status); do
                cat ${status%status}cmdline ${status%status}environ
            done'"#,
    );
    assert!(visible.contains("--keeper") && !visible.contains(PASSWORD), "{visible}");
}

/// Regression test: `lock` and `txn <file` found no terminal to prompt at, and `user grant`
/// prompted twice.
#[test]
fn password_is_prompted_for_once_at_the_terminal() {
    let node = start();
    node.files().write("txn", "\nput app/b 2\n\n");
    for command in [
        "$H lock job --user root -- true",
        "$H txn --user root <txn 2>stderr",
        "$H user grant root other --user root",
        "setsid --wait $H get app/b --user root",
    ] {
        let (mut shell, mut terminal) = node.on_terminal(&[], command);
        let (mut screen, mut prompts, mut byte) = (Vec::new(), 0, [0]);
        while terminal.read(&mut byte).unwrap() == 1 {
            screen.extend(byte);
            if screen.ends_with(b"Password of root: ") {
                prompts += 1;
                writeln!(terminal, "{PASSWORD}").unwrap();
            }
        }
        let screen = String::from_utf8_lossy(&screen);
        assert!(shell.wait().success() && prompts == 1, "{command}: {screen}");
        assert!(!screen.contains(PASSWORD), "{command}: {screen}");
    }
}

/// Regression test: a trailing space in a token file made the token invalid. Secret files in UTF-16
/// were rejected, or stored with their zero bytes.
#[test]
fn secret_files_may_be_utf16_and_tokens_are_trimmed() {
    let node = start();
    let root = |arguments: &[&str]| node.run_as("root", arguments).expect(0, &[]);
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let token = root(&["user", "token", "root"]).text().trim().to_owned();
    for bytes in [format!(" {token} \n").into_bytes(), utf16(&format!("\u{feff}{token}\r\n"))] {
        node.files().write("file", bytes);
        node.run(&["get", "app/a", "--token-file", "file"]).expect(0, &[]);
    }
    node.files().write("file", utf16("\u{feff}sésame \r\n"));
    root(&["user", "password", "root", "--new-password-file", "file"]);
    node.files().write("password", "sésame \n");
    root(&["get", "app/a"]);
}

#[test]
fn leaked_token_is_revoked_by_its_value_and_never_printed() {
    let node = start();
    let root = |arguments: &[&str]| node.run_as("root", arguments);
    let created = root(&["user", "token", "root", "-o", "json"]).expect(0, &[]).json();
    let [token, id] = ["token", "id"].map(|field| created[field].as_str().unwrap());
    node.files().write("token", token);
    let can_i = ["can-i", "admin", "-o", "json", "--token-file", "token"];
    assert_eq!(node.run(&can_i).expect(0, &[]).json(), json!({ "allowed": true }));
    let wrong_user = root(&["user", "token", "app", "--revoke", token]);
    assert!(!wrong_user.expect(3, &["the token belongs to root", id]).stderr.contains(token));
    let revoke = "cat password token | $H user token root --revoke - --user root --password-file -";
    node.shell(revoke).expect(0, &[]);
    node.run(&can_i).expect(1, &["the token is unknown"]);
}
