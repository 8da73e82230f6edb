//! Tests that `serve`, `config check`, `doctor`, reloads and `cert` verify certificates as a
//! handshake does.

use std::fs;
use std::process::Command;

use base64ct::{Base64, Encoding};
use kit::cluster::Port;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, NameConstraints, date_time_ymd,
};

use crate::support::{Cluster, Run, assert_line, layout, run};

const TLS: [&str; 6] = ["--tls-cert", "node.crt", "--tls-key", "node.key", "--tls-ca", "ca.crt"];

type Change = fn(&mut CertificateParams);

/// A certificate that can sign others.
struct Signed {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate for 127.0.0.1; self-signed if there is no `ca`.
fn leaf(ca: Option<&Signed>, change: impl FnOnce(&mut CertificateParams)) -> Signed {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    change(&mut params);
    let cert = ca.map_or_else(|| params.self_signed(&key), |ca| params.signed_by(&key, &ca.issuer));
    Signed { pem: cert.unwrap().pem(), issuer: Issuer::new(params, key) }
}

fn ca(name: &str, parent: Option<&Signed>, change: Change) -> Signed {
    leaf(parent, |params| {
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names.clear();
        make_ca(params);
        change(params);
    })
}

fn make_ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn remove_hosts(params: &mut CertificateParams) {
    params.subject_alt_names.clear();
}

fn expire(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2020, 1, 1);
}

/// Relabels the signature as ECDSA with SHA-224, which rustls rejects just like SHA-1.
fn weakly_signed(signed: Signed) -> Signed {
    let body: String = signed.pem.lines().filter(|line| !line.starts_with('-')).collect();
    let mut der = Base64::decode_vec(&body).unwrap();
    for at in 0..der.len() {
        if der[at..].starts_with(b"\x2a\x86\x48\xce\x3d\x04\x03") {
            der[at + 7] = 1;
        }
    }
    let body = Base64::encode_string(&der);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
    Signed { pem, ..signed }
}

/// One node with the files `ca.crt`, `node.crt` and `node.key`, and its root CA.
struct Site {
    cluster: Cluster,
    root: Signed,
}

impl Site {
    fn new() -> Site {
        let site = Site { cluster: Cluster::new(layout(1)), root: ca("root", None, |_| {}) };
        site.install("ca", &site.root, &[]);
        site.install("node", &leaf(Some(&site.root), |_| {}), &[]);
        site
    }

    fn write(&self, name: &str, text: &str) {
        self.cluster.files.write(name, text);
    }

    fn install(&self, name: &str, signed: &Signed, chain: &[&Signed]) {
        let pems: String = [signed].iter().chain(chain).map(|it| it.pem.as_str()).collect();
        self.write(&format!("{name}.crt"), &pems);
        self.write(&format!("{name}.key"), &signed.issuer.key().serialize_pem());
    }

    fn run(&self, arguments: &[&str]) -> Run {
        self.cluster.files.run(arguments)
    }

    /// Builds a command with the node's settings as flags.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.cluster.files.command(arguments);
        let ports = [Port::Client, Port::Peer, Port::Metrics];
        for (flag, port) in ["--listen", "--peer-listen", "--metrics-listen"].iter().zip(ports) {
            command.arg(flag).arg(self.cluster.address(1, port).to_string());
        }
        command.args(["--slot-bytes", "8MiB"]).args(TLS);
        command
    }

    fn check(&self, flags: &[&str]) -> Run {
        run(self.command(&["config", "check"]).args(flags))
    }

    /// Starts the node, and waits until it is ready.
    fn serve(&mut self, flags: &[&str]) {
        let mut serve = self.command(&["serve"]);
        self.cluster.spawn(1, serve.args(flags));
        self.cluster.wait_until_ready(1);
    }

    /// Waits until the node's metric reports that its certificate expires at the start of `year`.
    fn await_expiry(&self, year: i32) {
        let seconds = date_time_ymd(year, 1, 1).unix_timestamp();
        self.cluster
            .wait_for_metric(1, &format!("holdfast_certificate_end_time_seconds {seconds}"));
    }
}

/// Regression test: `config check` accepted certificates that made every handshake fail.
#[test]
fn certificate_that_no_client_accepts_fails_check_and_first_start_alike() {
    let site = Site::new();
    let foreign = ca("foreign", None, |_| {});
    let for_clients: Change =
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let rejected = |why: &str| {
        let checked = site.check(&[]).expect(2, &[why, "--tls-allow-invalid"]);
        let served = run(&mut site.command(&["serve"])).expect(2, &[why]);
        assert!(checked.stderr.ends_with(&served.stderr), "{checked:?} {served:?}");
        site.check(&["--tls-allow-invalid"]).expect(0, &["warning: ", why]);
    };
    for root in [&site.root, &foreign] {
        let expired = ca("expired", Some(root), expire);
        for (node, why) in [
            (leaf(Some(root), for_clients), "lacks the extended key usage serverAuth"),
            (leaf(Some(root), remove_hosts), "has no host name"),
            (leaf(Some(root), expire), "the certificate expired"),
            (leaf(Some(&expired), |_| {}), "the certificate chain expired"),
            (weakly_signed(leaf(Some(root), |_| {})), "such as SHA-1"),
        ] {
            site.install("node", &node, &[&expired]);
            rejected(why);
        }
    }
    let both = leaf(None, make_ca);
    site.install("node", &both, &[]);
    site.install("ca", &both, &[]);
    assert_eq!(site.check(&[]).expect(0, &[]).stderr, "");
}

/// Regression test: `doctor` checked only the dates of certificates, and accepted a wrong private
/// key and a missing CA file.
#[test]
fn doctor_reports_what_check_reports() {
    let site = Site::new();
    let bad = |why: &str| {
        // Use a data directory that `doctor` cannot write to, so that it skips the slow disk
        // measurement.
        let report = run(site.command(&["doctor"]).args(["--data", "/proc/holdfast"]));
        let lines = report.text().lines().filter(|line| line.contains(" certificate "));
        let mut lines = lines.filter(|line| !line.contains("ca.crt: expires in"));
        assert!(lines.all(|line| line.starts_with("bad ")), "{}", report.text());
        assert!(report.text().contains(why), "{}", report.text());
    };
    site.install("node", &leaf(Some(&site.root), remove_hosts), &[]);
    bad("has no host name");
    fs::remove_file(site.cluster.files.root().join("ca.crt")).unwrap();
    bad("ca.crt: No such file");
    site.write("node.key", &KeyPair::generate().unwrap().serialize_pem());
    bad("key does not match the certificate");
}

#[test]
fn certificate_from_another_ca_is_an_error_only_for_peers() {
    let site = Site::new();
    // Issue the node's certificate from an untrusted CA, once under each name. The name `root`
    // equals that of the trusted CA, just as all CAs from `holdfast cert` share one name.
    for name in ["public", "root"] {
        let public = ca(name, None, |_| {});
        site.install("public", &public, &[]);
        site.install("node", &leaf(Some(&public), |_| {}), &[]);
        site.check(&[]).expect(0, &["warning: ", "clients need another CA file"]);
        let peers = ["--id", "1", "--peers", "1=127.0.0.1:1,2=127.0.0.1:2"];
        site.check(&peers).expect(2, &["peers that use this CA file reject it"]);
        site.check(&[&peers[..], &["--tls-peer-ca", "public.crt"]].concat()).expect(0, &[]);
    }
}

/// Regression test: a leftover expired certificate in the node's certificate file failed
/// `config check`, although handshakes succeeded.
#[test]
fn expired_certificate_that_the_chain_does_not_need_is_ignored() {
    let site = Site::new();
    for root in [&site.root, &ca("foreign", None, |_| {})] {
        let [old, current] =
            [expire, |_: &mut _| {}].map(|change| ca("issuing", Some(root), change));
        let unrelated = ca("unrelated", None, expire);
        site.install("node", &leaf(Some(&current), |_| {}), &[&old, &unrelated, &current]);
        let checked = site.check(&[]).expect(0, &[]);
        assert!(!checked.stderr.contains("expired"), "{checked:?}");
    }
}

/// OpenSSL clients accept a certificate with only a common name, although holdfast considers it
/// invalid. An existing node with such a certificate must still start after an upgrade.
#[test]
fn node_with_data_starts_despite_an_invalid_certificate() {
    let mut site = Site::new();
    site.install("node", &leaf(None, remove_hosts), &[]);
    for (flags, level) in [(&["--tls-allow-invalid"][..], " WARN "), (&[], " ERROR ")] {
        site.serve(flags);
        assert!(site.cluster.stop(1).success());
        assert_line(&site.cluster.log(1), &[level, "no host"]);
    }
    site.check(&["--tls-allow-invalid", "--id", "2"]).expect(2, &["belongs to node 1"]);
}

/// Regression test: the node rejected a renewed certificate, but the expiry metric switched to it
/// anyway. That silenced the alert for the old certificate, which was still in use.
#[test]
fn expiry_metric_follows_the_certificates_in_use() {
    let mut site = Site::new();
    let until = |year| move |it: &mut CertificateParams| it.not_after = date_time_ymd(year, 1, 1);
    let issuing = ca("issuing", Some(&site.root), |it| it.not_after = date_time_ymd(3001, 1, 1));
    site.install("node", &leaf(Some(&issuing), until(3002)), &[&issuing, &ca("old", None, expire)]);
    site.serve(&[]);
    site.await_expiry(3001);
    let renewed = leaf(Some(&site.root), until(3003));
    site.write("node.crt", &renewed.pem);
    site.cluster.wait_for_log(1, "key does not match the certificate");
    site.await_expiry(3001);
    site.install("node", &renewed, &[]);
    site.await_expiry(3003);
}

/// Regression test: nothing reported the expiry of a CA, after which clients reject every node.
#[test]
fn ca_metric_has_the_earliest_expiry_among_the_cas_above_the_certificate() {
    let mut site = Site::new();
    let namesake = ca("root", None, |it| it.not_after = date_time_ymd(3000, 1, 1));
    let root = ca("root", None, |it| it.not_after = date_time_ymd(3001, 1, 1));
    let middle = ca("middle", Some(&root), |it| it.not_after = date_time_ymd(3003, 1, 1));
    let issuing = ca("issuing", Some(&middle), |it| it.not_after = date_time_ymd(3004, 1, 1));
    let node = leaf(Some(&issuing), |it| it.not_after = date_time_ymd(3005, 1, 1));
    site.write("ca.crt", &[&namesake, &root, &middle].map(|it| it.pem.as_str()).concat());
    site.install("node", &node, &[&issuing]);
    site.serve(&[]);
    let await_ca_expiry = |year| {
        let end = date_time_ymd(year, 1, 1).unix_timestamp();
        site.cluster.wait_for_metric(1, &format!("holdfast_ca_end_time_seconds {end}"));
        let due = format!("holdfast_ca_renewal_time_seconds {}", end - 90 * 86_400);
        site.cluster.wait_for_metric(1, &due);
    };
    await_ca_expiry(3001);
    site.await_expiry(3004);

    let mut renewed = CertificateParams::default();
    renewed.distinguished_name.push(DnType::CommonName, "root");
    make_ca(&mut renewed);
    renewed.not_after = date_time_ymd(3002, 1, 1);
    let renewed = renewed.self_signed(root.issuer.key()).unwrap().pem();
    site.write("ca.crt", &[root.pem.as_str(), &renewed, &middle.pem].concat());
    await_ca_expiry(3002);
}

#[test]
fn expired_ca_is_reported_with_its_own_remedy() {
    let mut site = Site::new();
    let root = ca("root", None, expire);
    site.write("ca.crt", &root.pem);
    site.install("node", &leaf(Some(&root), |_| {}), &[]);
    let report = run(site.command(&["doctor"]).args(["--data", "/proc/holdfast"]));
    assert_line(report.text(), &["warning", "ca.crt: expired", "Rotate the CA"]);
    site.serve(&[]);
    site.cluster.wait_for_log(1, "CA certificate expired");
}

/// Regression test: a certificate that followed another one on the same line was dropped silently.
#[test]
fn every_certificate_of_a_bundle_is_used_or_reported_with_its_line() {
    let site = Site::new();
    let (first, root) = (ca("first", None, |_| {}).pem, &site.root.pem);
    let count = || site.run(&["cert", "show", "ca.crt"]).text().matches("(CA certificate)").count();
    let indented = format!("  {}", root.replace('\n', "\n  "));
    for second in [root, &format!("\u{feff}{root}"), &indented] {
        for first in [first.trim_end(), &first] {
            site.write("ca.crt", &format!("{first}{second}"));
            assert_eq!((count(), site.check(&[]).expect(0, &[]).stderr.as_str()), (2, ""));
        }
    }
    site.write("ca.crt", &format!("{root}# {}", first.replace('\n', "\n# ")));
    assert_eq!(count(), 1, "a certificate that is commented out stays untrusted");
    let line = root.lines().count() + 1;
    for (second, code, says) in [
        (first.replace("-----END CERTIFICATE-----", ""), 2, format!("line {line}: ")),
        (first.replace("-----BEGIN", "BEGIN"), 2, "without a `-----BEGIN".to_owned()),
        (first.replace("CERT", "TRUSTED CERT"), 2, format!("line {line}: cannot use")),
        (first.replace("CERTIFICATE", "X509 CRL"), 0, "(CRL) is ignored".to_owned()),
    ] {
        site.write("ca.crt", &format!("{root}{second}{root}"));
        site.check(&[]).expect(code, &[&says]);
    }
}

/// Regression test for three bugs in `cert node`:
///
/// - It dropped repeated attributes from the CA's name.
/// - It always used the first certificate of a CA bundle as the issuer.
/// - It rejected a CA key from `openssl ecparam -genkey`.
#[test]
fn cert_issues_valid_certificates_with_any_usable_ca() {
    let site = Site::new();
    let two_units: Change = |params| {
        params.distinguished_name.push(DnType::OrganizationalUnitName, "one");
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 11]), "two");
    };
    let constrained: Change = |params| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("node".to_owned())];
        params.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    };
    let curve = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
    for change in [two_units, constrained] {
        let corp = ca("corp", None, change);
        site.write("ca.crt", &[site.root.pem.as_str(), &corp.pem].concat());
        site.write("ca.key", &format!("{curve}{}", corp.issuer.key().serialize_pem()));
        site.run(&["cert", "node", "node", "--force"]).expect(0, &[]);
        assert_eq!(site.check(&["--advertise", "node:1"]).expect(0, &[]).stderr, "");
    }
}

/// Regression test: `cert` reported success for certificates that no handshake accepts.
#[test]
fn cert_writes_nothing_that_fails_verification() {
    let site = Site::new();
    let rejected = |arguments: &[&str], why: &str| {
        let command = [&["cert"], arguments].concat();
        site.run(&command).expect(1, &[why, "--no-verify"]);
        assert!(!site.cluster.files.root().join(format!("{}.key", arguments[1])).exists());
    };
    rejected(&["node", "*.holdfast-nodes"], "at least two labels");
    rejected(&["node", "db1", "a..b"], "would never match `a..b`");
    site.run(&["cert", "node", "*.holdfast-nodes.default"]).expect(0, &[]);
    site.write("ca.key", &KeyPair::generate().unwrap().serialize_pem());
    rejected(&["user", "bob"], "ca.key is not the key");
    site.install("ca", &leaf(None, |_| {}), &[]);
    rejected(&["user", "bob"], "lacks CA:TRUE");
    site.install("ca", &ca("old", None, expire), &[]);
    rejected(&["node", "db1"], "has expired");
    site.run(&["cert", "node", "db1", "--no-verify"]).expect(0, &["warning: "]);
}
