//! Tests of `holdfast config`: its checks, its messages and its output.

use kit::ports;
use serde_json::json;

use crate::support::{Certificates, Dir, holdfast, run};

#[test]
fn check_reports_every_error_and_exits_with_2() {
    let dir = Dir::new();
    let file = dir.write("node.toml", "id = 0\ndatadir = '/x'\nio = fast\n");
    let wrong = [
        "error: id in ",
        "node.toml, line 1: `0` is not an integer",
        "node.toml, line 2: unknown key `datadir`; did you mean `data`?",
        "line 3: `io = fast`: ",
        "hint: ",
    ];
    for command in [&["config", "check"][..], &["config", "print"], &["serve"]] {
        let rejected = run(holdfast(command).arg("--config").arg(&file)).expect(2, &wrong);
        assert_eq!(rejected.stderr.matches("error: ").count(), 3, "{rejected:?}");
        assert!(rejected.stdout.is_empty(), "{rejected:?}");
    }
    run(holdfast(&["serve"]).env("HOLDFAST_CONFIG", &file)).expect(2, &wrong);
}

#[test]
fn printed_configuration_is_accepted() {
    let peers = ["--id", "2", "--peers", "1=10.0.0.1:7410,2=10.0.0.2:7410", "--insecure"];
    let printed = run(holdfast(&["config", "print"]).args(peers)).expect(0, &[]);
    let text = printed.text();
    assert!(text.contains("\nid = 2 # --id\n") && text.contains("\n[peers] # --peers\n"), "{text}");
    let dir = Dir::with(&[("node.toml", &text.replace('\n', "  \r\n"))]);
    let checked = dir.run(&["config", "check", "--config", "node.toml"]).expect(0, &[]);
    assert_eq!(checked.text(), "valid: node 2 of 2, data in holdfast-data\n");
}

#[test]
fn check_and_print_support_json_output() {
    let json = |action: &str| {
        let mut command = holdfast(&["config", action, "-o", "json", "--id", "2", "--join"]);
        command.args(["--peers", "1=127.0.0.1:7410,2=127.0.0.1:7411", "--data", "/nowhere"]);
        command.env("HOLDFAST_SPACE_MAX", "1GiB").env("HOLDFAST_ENDPOINT", "x");
        run(&mut command)
            .expect(0, &["warning: HOLDFAST_ENDPOINT ", "did you mean HOLDFAST_ENDPOINTS?"])
            .json()
    };
    let checked = json("check");
    let summary = json!([checked["node"], checked["nodes"], checked["data"]]);
    assert_eq!(summary, json!([2, 2, "/nowhere"]));
    assert!(checked["warnings"].to_string().contains("HOLDFAST_ENDPOINT "), "{checked}");
    let printed = json("print");
    for (key, value, source) in [
        ("id", json!(2), "--id"),
        ("peers", json!({ "1": "127.0.0.1:7410", "2": "127.0.0.1:7411" }), "--peers"),
        ("join", json!(true), "--join"),
        ("space_max", json!("1GiB"), "HOLDFAST_SPACE_MAX"),
        ("tick_ms", json!(10), "default"),
        ("insecure", json!(false), "default"),
        ("tls_cert", json!(null), "default"),
    ] {
        assert_eq!(printed[key], json!({ "value": value, "source": source }), "{key}");
    }
}

#[test]
fn hidden_setting_is_accepted_but_not_in_the_help() {
    let help = run(&mut holdfast(&["serve", "--help"])).expect(0, &[]);
    assert!(!help.text().contains("--tick-ms"), "{}", help.text());
    let printed = run(&mut holdfast(&["config", "print", "--tick-ms", "5"])).expect(0, &[]);
    assert!(printed.text().contains("\ntick_ms = 5 # --tick-ms\n"), "{}", printed.text());
}

/// Regression test: missing certificate files were reported only when the node started.
#[test]
fn check_reads_the_certificates() {
    let files = ["--tls-cert", "no.crt", "--tls-key", "no.key", "--tls-ca", "ca.crt"];
    run(holdfast(&["config", "check"]).args(files)).expect(2, &["no.crt"]);
}

/// Regression test: the hint for a missing revocation list was about certificates.
#[test]
fn check_says_how_to_create_a_missing_revocation_list() {
    let certificates = Certificates::new();
    certificates.issue("node localhost");
    let files = ["--tls-cert=localhost.crt", "--tls-key=localhost.key", "--tls-ca=ca.crt"];
    for list in ["--tls-crl=no.crl", "--tls-peer-crl=no.crl"] {
        run(certificates.0.command(&["config", "check", list]).args(files))
            .expect(2, &["no.crl", "holdfast cert crl"]);
    }
}

/// Regression test: `config check` accepted a certificate for another host name, which all peers
/// then rejected.
#[test]
fn certificate_that_does_not_match_the_peer_address_is_rejected() {
    let certificates = Certificates::new();
    certificates.issue("node db1.example.com 10.0.0.1");
    let check = |peers: &str| {
        let own = ["--tls-cert", "db1.example.com.crt", "--tls-key", "db1.example.com.key"];
        let files = [&own[..], &["--tls-ca", "ca.crt"]].concat();
        let node = ["--id", "1", "--peer-listen", "0.0.0.0:7410", "--peers", peers];
        run(certificates.0.command(&["config", "check"]).args(node).args(files))
    };
    check("1=db1.example.com:7410,2=db2.example.com:7410").expect(0, &[]);
    check("1=10.0.0.1:7410,2=10.0.0.2:7410").expect(0, &[]);
    check("1=db3.example.com:7410,2=db2.example.com:7410")
        .expect(2, &["is not for db3.example.com", "holdfast cert node db3.example.com"]);
}

/// Regression test: `config check` and `doctor` passed settings that `serve` rejected.
#[test]
fn check_and_doctor_reject_what_serve_rejects() {
    let dir = Dir::new();
    let (port, peers) = (ports::port(), ports::address());
    let [open, local, name] =
        ["0.0.0.0", "127.0.0.1", "localhost"].map(|host| format!("{host}:{port}"));
    for (flags, filter, why) in [
        (&["--listen", &open, "--advertise", "db1:7400"][..], "", "reachable from other machines"),
        (&["--admin-listen", &open], "", "reachable from other machines"),
        (&["--listen", &local], "server=loud", "HOLDFAST_LOG"),
        (&["--listen", &local, "--metrics-listen", &name], "", "(--metrics-listen)"),
    ] {
        let [serve, check, doctor] =
            [&["serve"][..], &["config", "check"], &["doctor"]].map(|name| {
                let mut command = dir.command(name);
                // Use a data directory that `doctor` cannot write to, so that it skips the slow
                // disk measurement.
                command.args(["--data", "/proc/holdfast", "--peer-listen", &peers]).args(flags);
                run(command.env("HOLDFAST_LOG", filter))
            });
        assert!(serve.code != Some(0) && serve.stderr.contains(why), "{serve:?}");
        check.expect(2, &[why]);
        let mut bad = doctor.text().lines().filter(|line| line.starts_with("bad "));
        assert!(bad.any(|line| line.contains(why)), "{}", doctor.text());
    }
}
