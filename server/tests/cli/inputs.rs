//! Tests that every file and value that people type means the same in each usual form, and that an
//! ambiguous one gets a message that names the cause.

use std::fs;

use crate::support::{Node, Run, dead_endpoint, holdfast, run, run_with_input, words};

/// A way in which an editor or a shell saves text.
type Encoding = (&'static str, fn(&str) -> Vec<u8>);

#[expect(clippy::big_endian_bytes, reason = "a text file may be in UTF-16BE")]
const ENCODINGS: [Encoding; 7] = [
    ("UTF-8", |text| text.into()),
    ("UTF-8 with a mark", |text| format!("\u{feff}{text}").into()),
    ("CRLF", |text| text.replace('\n', "\r\n").into()),
    ("CR", |text| text.replace('\n', "\r").into()),
    ("no final line ending", |text| text.trim_end_matches('\n').into()),
    ("PowerShell", |text| {
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }),
    ("UTF-16 BE", |text| {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect()
    }),
];

/// A file that a person supplies, and a command that succeeds only if it reads the file correctly.
struct Input {
    name: &'static str,
    text: String,
    /// The command line, in which `FILE` stands for the file. It may start with a variable.
    line: String,
}

impl Input {
    fn run(&self, node: &Node, file: &str, stdin: &[u8]) -> Run {
        let line = self.line.replace("FILE", file);
        let mut words: Vec<&str> = line.split(' ').collect();
        let variable = words[0].split_once('=');
        words.drain(..usize::from(variable.is_some()));
        let mut command = node.client(&words);
        if let Some((name, value)) = variable {
            command.env(name, value).env_remove("HOLDFAST_ENDPOINTS");
        }
        run_with_input(&mut command, stdin)
    }
}

/// Creates the files of a cluster with authentication, and returns the inputs.
fn inputs(node: &Node) -> Vec<Input> {
    let (dir, output) = (node.files(), |line: &str| node.text(&words(line)));
    let read = |name: &str| dir.read(name);
    dir.write("password", " pässword \n");
    for line in [
        "put city Köln",
        "cert ca",
        "cert node db 127.0.0.1",
        "backup keygen key",
        "backup save saved.hfb --key-file key",
        "user add root --role admin --new-password-file password",
    ] {
        output(line);
    }
    dir.write("token", output("user token root --user root --password-file password"));
    let context = format!("[prod]\nendpoints = \"http://{}/\"\n", node.endpoint);
    let tls = "config check --tls-cert db.crt --tls-key db.key --tls-ca ca.crt";
    let sasl = "config check --zookeeper-listen 127.0.0.1:2181 --zookeeper-sasl-users FILE";
    let txn = "txn --file FILE --token-file token";
    let inputs = [
        ("configuration", "# Knoten\nid = 1\ndata = 'dätä'\n".into(), "config check --config FILE"),
        ("contexts", context, "HOLDFAST_CONTEXTS=FILE get city --context prod --token-file token"),
        ("password", read("password"), "get city --user root --password-file FILE"),
        ("token", read("token"), "get city --token-file FILE"),
        ("backup key", read("key"), "backup verify saved.hfb --key-file FILE"),
        ("certificate", read("db.crt"), &tls.replace("db.crt", "FILE")),
        ("private key", read("db.key"), &tls.replace("db.key", "FILE")),
        ("CA certificate", read("ca.crt"), &tls.replace("ca.crt", "FILE")),
        ("SASL users", "# Nutzer\nkafka:sécret\n".into(), sasl),
        ("transaction", "value(\"city\") = \"Köln\"\n\nget city\n".into(), txn),
        (
            "JSON transaction",
            "[{\"require\":\n{\"key\": \"city\", \"value\": \"Köln\"}}]\n".into(),
            txn,
        ),
    ];
    inputs.into_iter().map(|(name, text, line)| Input { name, text, line: line.into() }).collect()
}

/// Regression test: each kind of file had its own reader, and each reader missed some of the forms.
#[test]
fn every_file_is_read_in_every_encoding_and_from_a_pipe() {
    let node = Node::start();
    let mut failures = Vec::new();
    for input in inputs(&node) {
        let mut check = |form: &str, ended: Run| {
            if ended.code != Some(0) {
                failures.push(format!("{}, {form}: {}", input.name, ended.stderr));
            }
        };
        for (form, encode) in ENCODINGS {
            node.files().write("input", encode(&input.text));
            check(form, input.run(&node, "input", b""));
        }
        check("pipe", input.run(&node, "/dev/stdin", input.text.as_bytes()));
    }
    assert!(failures.is_empty(), "{}", failures.concat());
}

#[test]
fn utf16_without_a_byte_order_mark_is_refused_by_name() {
    let node = Node::start();
    for input in inputs(&node) {
        let bytes: Vec<u8> = input.text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        node.files().write("input", bytes);
        let refused = input.run(&node, "input", b"");
        assert!(
            refused.code != Some(0) && refused.stderr.contains("UTF-"),
            "{}: {refused:?}",
            input.name
        );
    }
}

/// Regression test: the configuration, the contexts and a transaction were read until memory ran out.
#[test]
fn oversized_file_is_rejected_for_its_size() {
    let file = tempfile::NamedTempFile::new().unwrap();
    // The first byte is invalid, so that a reader without a limit fails instead of parsing.
    fs::write(file.path(), b"\xE4\xE4").unwrap();
    file.as_file().set_len(129 << 20).unwrap();
    for flags in [
        &["config", "check", "--config"][..],
        &["config", "check", "--zookeeper-sasl-users"],
        &["txn", "--file"],
    ] {
        run(holdfast(flags).arg(file.path())).expect(2, &["larger than"]);
    }
    run(holdfast(&["get", "a", "--context", "prod"]).env("HOLDFAST_CONTEXTS", file.path()))
        .expect(2, &["larger than"]);
}

/// Each value is spelled once at the limit of its setting and once just beyond, which shows how it
/// was read.
#[test]
fn usual_spellings_of_a_value_mean_the_same() {
    let (memory, timeout) = ("--memory-max", "--zookeeper-session-timeout-max");
    for (flag, allowed, beyond) in [
        (memory, "256Mi", "255Mi"),
        (memory, "0.25 gib", "0.24 gib"),
        (memory, "269MB", "268MB"),
        (memory, "0.27 GB", "0.26 GB"),
        (timeout, "23h60m0s", "23h60m1s"),
        (timeout, "86399.5s", "86400.5s"),
        (timeout, "1440 minutes", "1441 minutes"),
        (timeout, "PT24H", "PT24H1S"),
        (timeout, "1d\r", "2d\r"),
        ("--listen", "http://[::1]:65535/", "http://[::1]:65536/"),
    ] {
        run(&mut holdfast(&["config", "check", flag, allowed])).expect(0, &[]);
        run(&mut holdfast(&["config", "check", flag, beyond])).expect(2, &[flag]);
    }
    let node = Node::start();
    for form in ["http://{}", "HTTP://{}/", "tcp://{}", " {}\r", "http://{}, {}"] {
        let endpoints = form.replace("{}", &node.endpoint);
        run(&mut holdfast(&["count", "--endpoints", &endpoints])).expect(0, &[]);
        run(holdfast(&["count"]).env("HOLDFAST_ENDPOINTS", &endpoints)).expect(0, &[]);
    }
}

#[test]
fn ambiguous_value_names_the_cause() {
    let dead = dead_endpoint();
    for (line, cause) in [
        ("config check --memory-max 512M", "write 512MB or 512MiB"),
        ("config check --space-max 1,500GiB", "comma"),
        ("config check --history 1M", "`m` for minutes"),
        ("put a b --ttl 1,5s", "comma"),
        ("get a --timeout 1500us", "resolution is 1ms"),
        ("get a --endpoints localhost", "port is missing"),
        ("get a --endpoints ::1:7400", "brackets"),
        ("get a --endpoints ADDR/kafka", "path"),
        ("get a --endpoints http://root:secret@ADDR", "a user or a password"),
        ("get a --endpoints https://ADDR", "asks for TLS, but no CA certificate"),
        ("get a --endpoints http://ADDR --cacert ca.crt", "asks for plaintext"),
        ("backup make file:///absent out --at 2026-03-14T09:26:53", "no zone"),
    ] {
        let line = line.replace("ADDR", &dead);
        let rejected = run(&mut holdfast(&words(&line))).expect(2, &[cause]);
        assert!(!rejected.stderr.contains("secret"), "{rejected:?}");
    }
}

#[test]
fn whitespace_stays_part_of_a_password_and_causes_a_warning() {
    let node = Node::start();
    let mut add = node.client(&["user", "add", "root", "--role", "admin"]);
    run_with_input(add.args(["--new-password-file", "-"]), b"secret \n").expect(0, &["whitespace"]);
    for (password, code) in [("secret \r\n", 0), ("secret\n", 1)] {
        let mut count = node.client(&["count", "--user", "root", "--password-file", "-"]);
        run_with_input(&mut count, password.as_bytes()).expect(code, &[]);
    }
}

/// A context that asks for TLS must not fall back to plaintext because of an inherited variable.
#[test]
fn variable_without_a_scheme_keeps_the_scheme_of_the_context() {
    let context = format!("[prod]\nendpoints = 'https://{}'\n", dead_endpoint());
    let mut get = holdfast(&["get", "a", "--context", "prod"]);
    get.env("HOLDFAST_CONTEXTS", "/dev/stdin").env("HOLDFAST_ENDPOINTS", dead_endpoint());
    run_with_input(&mut get, context.as_bytes()).expect(2, &["asks for TLS"]);
}
