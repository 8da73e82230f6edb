//! Checks whether a node would be reachable from other machines without TLS.
//!
//! Such a node starts only with `--insecure`, and then logs a warning.

use tls::Callers;

use crate::config::{ApiTls, NodeConfig, PortKind, is_local};

/// The result of the check for ports that are reachable without TLS. It decides whether the node
/// may start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Every port that needs protection is on loopback or requires TLS.
    None,
    /// The node starts, and logs this warning.
    Warned(String),
    /// The node refuses to start, for this reason.
    Refused(String),
}

/// Checks whether any listen address is reachable from other machines without TLS, and whether the
/// flags permit that.
pub(crate) fn check(config: &NodeConfig) -> Verdict {
    // `--metrics-listen` is exempt, because it serves only public data. `check_api` covers the
    // etcd, ZooKeeper and Kafka ports.
    let kinds = [PortKind::Client, PortKind::Peer, PortKind::Admin];
    let open = kinds.into_iter().filter_map(|kind| reachable(config, kind, |_| true));
    let open = open.collect::<Vec<_>>().join(" and ");
    match &config.tls {
        _ if open.is_empty() => Verdict::None,
        Some(tls) if tls.takes_both => Verdict::Warned(format!(
            "--tls-optional: anyone who can reach {open} can connect without TLS; remove the flag \
             once all nodes and clients have certificates"
        )),
        Some(_) => Verdict::None,
        None if config.insecure => Verdict::Warned(format!(
            "TLS is disabled: anyone who can reach {open} can connect, and traffic is not \
                 encrypted; set --tls-cert, --tls-key and --tls-ca to require certificates"
        )),
        None => Verdict::Refused(format!(
            "refusing to listen without TLS: {open} would be reachable from other machines"
        )),
    }
}

/// Checks the exposure of the etcd port.
pub(crate) fn check_etcd(config: &NodeConfig) -> Verdict {
    let etcd = &config.etcd;
    check_api(config, PortKind::Etcd, etcd.tls.as_ref(), etcd.plaintext)
}

/// Checks the exposure of the ZooKeeper port.
pub(crate) fn check_zookeeper(config: &NodeConfig) -> Verdict {
    let (port, kind) = (&config.zookeeper, PortKind::ZooKeeper);
    let verdict = check_api(config, kind, port.tls.as_ref(), port.plaintext);
    match reachable(config, kind, |has_tls| has_tls) {
        Some(open) if port.tls_optional && !matches!(verdict, Verdict::Refused(_)) => {
            Verdict::Warned(format!(
                "--zookeeper-tls-optional: anyone who can reach {open} can connect without TLS; \
                 remove the flag once all clients use TLS"
            ))
        }
        Some(_) | None => verdict,
    }
}

/// Checks the exposure of the Kafka port.
pub(crate) fn check_kafka(config: &NodeConfig) -> Verdict {
    let kafka = &config.kafka;
    check_api(config, PortKind::Kafka, kafka.tls.as_ref(), kafka.plaintext)
}

/// Checks whether other machines can reach the port of an API without TLS or without a
/// client certificate. `--insecure` and `--tls-optional` do not apply.
fn check_api(
    config: &NodeConfig,
    kind: PortKind,
    tls: Option<&ApiTls>,
    is_plaintext: bool,
) -> Verdict {
    let api = kind.name();
    let requires_certificate = tls.is_some_and(|tls| matches!(tls.callers, Callers::Certified(_)));
    match (reachable(config, kind, |has_tls| !has_tls), reachable(config, kind, |has_tls| has_tls))
    {
        (Some(open), _) if is_plaintext => Verdict::Warned(format!(
            "--{api}-plaintext: anyone who can reach {open} can connect, and traffic is not \
             encrypted"
        )),
        (Some(open), _) => Verdict::Refused(format!(
            "refusing to listen without TLS: {open} would be reachable from other machines"
        )),
        (None, Some(open)) if !requires_certificate => Verdict::Warned(format!(
            "the {api} port does not require client certificates: until authentication is enabled, \
             anyone who can reach {open} has full access"
        )),
        (None, _) => Verdict::None,
    }
}

/// The flag of a port with those of its addresses that other machines can reach; `None` if there
/// are none. `select` gets whether an address has TLS.
fn reachable(config: &NodeConfig, kind: PortKind, select: fn(bool) -> bool) -> Option<String> {
    let addresses = config.addresses(kind).into_iter().filter(|it| select(it.has_tls));
    let open: Vec<&str> = addresses.map(|it| it.address).filter(|it| !is_local(it)).collect();
    (!open.is_empty()).then(|| format!("{} {}", kind.flag(), open.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(flags: &[(&str, &str)]) -> NodeConfig {
        let flags: Vec<(&str, String)> =
            flags.iter().map(|(flag, value)| (*flag, (*value).to_owned())).collect();
        NodeConfig::load(None, |_| None, &flags).unwrap()
    }

    const OPEN: (&str, &str) = ("listen", "10.0.0.1:7400");
    const CERTIFICATES: [(&str, &str); 3] = [("tls-cert", "a"), ("tls-key", "b"), ("tls-ca", "c")];

    #[test]
    fn etcd_port_inherits_no_exemption_from_tls() {
        let open = ("etcd-listen", "10.0.0.1:2379");
        let [cert, key, ca] = CERTIFICATES;
        assert_eq!(check_etcd(&config(&[("etcd-listen", "127.0.0.1:2379")])), Verdict::None);
        assert!(matches!(check_etcd(&config(&[open, ("insecure", "true")])), Verdict::Refused(_)));
        let plaintext = config(&[open, cert, key, ca, ("etcd-plaintext", "true")]);
        assert!(
            matches!(check_etcd(&plaintext), Verdict::Warned(_)) && plaintext.etcd.tls.is_none()
        );
        let migrating = config(&[open, cert, key, ca, ("tls-optional", "true")]);
        assert_eq!(check_etcd(&migrating), Verdict::None);
        let optional = config(&[open, cert, key, ca, ("etcd-client-certs", "optional")]);
        assert!(matches!(check_etcd(&optional), Verdict::Warned(_)));
    }

    #[test]
    fn every_address_of_a_list_is_checked() {
        let [cert, key, ca] = CERTIFICATES;
        let verdict = |list, plaintext| {
            check_etcd(&config(&[
                ("etcd-listen", list),
                ("etcd-plaintext", plaintext),
                cert,
                key,
                ca,
            ]))
        };
        assert_eq!(verdict("http://127.0.0.1:1,https://10.0.0.1:1", "false"), Verdict::None);
        let exposed = "https://10.0.0.1:1,http://10.0.0.1:2";
        assert!(matches!(verdict(exposed, "false"), Verdict::Refused(_)));
        assert!(matches!(verdict(exposed, "true"), Verdict::Warned(_)));
        let native = config(&[("listen", "127.0.0.1:1,10.0.0.1:1")]);
        assert!(matches!(check(&native), Verdict::Refused(_)));
    }

    #[test]
    fn reachable_zookeeper_port_requires_tls_or_its_own_flag() {
        let open = ("zookeeper-listen", "10.0.0.1:2181");
        let [cert, key, ca] = CERTIFICATES;
        let verdict = |flags: &[_]| check_zookeeper(&config(flags));
        assert_eq!(verdict(&[("zookeeper-listen", "127.0.0.1:2181")]), Verdict::None);
        assert!(matches!(verdict(&[open, ("insecure", "true")]), Verdict::Refused(_)));
        assert!(matches!(verdict(&[open, ("zookeeper-plaintext", "true")]), Verdict::Warned(_)));
        assert_eq!(verdict(&[open, cert, key, ca]), Verdict::None);
        let migrating = [open, cert, key, ca, ("zookeeper-tls-optional", "true")];
        assert!(matches!(verdict(&migrating), Verdict::Warned(_)));
    }

    #[test]
    fn reachable_kafka_port_requires_tls_or_its_own_flag() {
        let open = ("kafka-listen", "10.0.0.1:9092");
        let [cert, key, ca] = CERTIFICATES;
        let verdict = |flags: &[_]| check_kafka(&config(flags));
        assert_eq!(verdict(&[("kafka-listen", "127.0.0.1:9092")]), Verdict::None);
        assert!(matches!(verdict(&[open, ("insecure", "true")]), Verdict::Refused(_)));
        assert!(matches!(verdict(&[open, ("kafka-plaintext", "true")]), Verdict::Warned(_)));
        assert_eq!(verdict(&[open, cert, key, ca]), Verdict::None);
        let optional = [open, cert, key, ca, ("kafka-client-certs", "optional")];
        assert!(matches!(verdict(&optional), Verdict::Warned(_)));
    }

    /// Regression test: with `--join`, a node served plaintext to other machines without the flag.
    #[test]
    fn joining_node_requires_tls_or_insecure() {
        let [id, peers] = [("id", "2"), ("peers", "1=10.0.0.1:7410,2=10.0.0.2:7410")];
        let verdict = |flag| check(&config(&[id, peers, ("join", "true"), ("insecure", flag)]));
        assert!(matches!(verdict("false"), Verdict::Refused(_)));
        assert!(matches!(verdict("true"), Verdict::Warned(_)));
    }

    #[test]
    fn reachable_new_node_requires_tls_or_insecure() {
        let data = tempfile::tempdir().unwrap();
        let data = ("data", data.path().to_str().unwrap());
        assert_eq!(check(&config(&[data])), Verdict::None);
        let Verdict::Refused(why) = check(&config(&[data, OPEN])) else {
            panic!("the port is open without TLS")
        };
        assert!(why.contains("without TLS: --listen 10.0.0.1:7400 would be reachable"), "{why}");
        assert!(matches!(check(&config(&[data, OPEN, ("insecure", "true")])), Verdict::Warned(_)));
        let [cert, key, ca] = CERTIFICATES;
        assert_eq!(check(&config(&[data, OPEN, cert, key, ca])), Verdict::None);
        let both = config(&[data, OPEN, cert, key, ca, ("tls-optional", "true")]);
        assert!(matches!(check(&both), Verdict::Warned(_)));
    }
}
