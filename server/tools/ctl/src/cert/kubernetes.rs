//! `holdfast cert kubernetes`: keeps a CA and its certificates in Kubernetes secrets.
//!
//! The Helm chart runs this before each installation and upgrade, so that rendering the chart
//! creates no key. The command can be repeated. It never replaces the CA, nor a secret that the chart
//! has not issued.

use std::collections::BTreeMap;

use base64ct::{Base64, Encoding};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use support::clock::Clock;
use support::password::token_hash;

use self::api::{Api, ApiArgs};
use super::authority::Authority;
use super::issue::{self, DAY, Subject};
use crate::connect::block_on;
use crate::outcome::{Exit, Failure};
use crate::output::Output;

mod api;

const CA_DAYS: u32 = 7_300;
/// The annotation with the hash of a certificate's names, lifetime and CA.
const INPUTS: &str = "holdfast/inputs";
/// The annotation with the Unix time, in seconds, from which a certificate is renewed.
const RENEW_AFTER: &str = "holdfast/renew-after";
/// The annotation that stops Helm from deleting a secret that its chart no longer renders.
const POLICY: &str = "helm.sh/resource-policy";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The secrets to keep, in JSON
    #[arg(long, value_name = "JSON", value_parser = |text: &str| serde_json::from_str::<Plan>(text))]
    plan: Plan,
    #[command(flatten)]
    api: ApiArgs,
}

/// The secrets of one release.
#[derive(Clone, Debug, Deserialize)]
struct Plan {
    /// The name of the CA's secret.
    ca: String,
    /// The name of the secret with the nodes' certificate. All others are for clients.
    nodes: String,
    /// The names in each certificate, by the name of its secret.
    certificates: BTreeMap<String, Identity>,
    /// The lifetime of the certificates.
    days: u32,
    /// The labels and annotations of a new secret.
    metadata: Value,
}

/// The names in a certificate. The order of the fields is part of the [`INPUTS`] hash.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Identity {
    common_name: String,
    dns_names: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ip_addresses: Vec<String>,
}

/// Secrets by name.
type Secrets = BTreeMap<String, Value>;

pub(super) fn run(Args { plan, api }: &Args) -> Result<Exit, Failure> {
    let api = Api::new(api)?;
    block_on(async {
        let mut stored = Secrets::new();
        for name in plan.certificates.keys().chain([&plan.ca]) {
            stored.extend(api.secret(name).await?.map(|secret| (name.clone(), secret)));
        }
        for (name, secret) in plan.secrets(&stored, Clock::start().wall_ms() / 1_000)? {
            if stored.get(&name) != Some(&secret) {
                api.store(&name, &secret, stored.contains_key(&name)).await?;
                Output::stdout().line(&format!("stored the secret {name}"))?;
            }
        }
        Ok(Exit::Done)
    })
}

impl Plan {
    /// Returns all secrets as they must be. The CA is first, so that an interrupted run leaves no
    /// certificate without it.
    fn secrets(&self, stored: &Secrets, now_s: u64) -> Result<Vec<(String, Value)>, Failure> {
        self.check_ownership(stored)?;
        let mut ca_secret = self.kept_secret(stored, &self.ca);
        if !stored.contains_key(&self.ca) {
            let issued = issue::authority(CA_DAYS)?;
            ca_secret["data"] = encoded(&[("tls.crt", &issued.cert), ("tls.key", &issued.key)]);
        }
        let [ca_pem, ca_key] = ["tls.crt", "tls.key"].map(|name| decoded(&ca_secret, name));
        let ca = Authority::from_pem(&ca_pem, &ca_key).ok_or_else(|| {
            Failure::failed(format!("the secret {} has no valid tls.crt and tls.key", self.ca))
        })?;
        let mut secrets = vec![(self.ca.clone(), ca_secret)];
        for (name, names) in &self.certificates {
            let mut secret = self.kept_secret(stored, name);
            let inputs = serde_json::to_string(&(names, self.days, &ca_pem));
            let inputs = HEXLOWER.encode(&token_hash(&inputs.expect("the inputs are valid JSON")));
            let annotations = &mut secret["metadata"]["annotations"];
            let renew_after = annotations[RENEW_AFTER].as_str().and_then(|it| it.parse().ok());
            if annotations[INPUTS] != inputs || now_s >= renew_after.unwrap_or(0) {
                annotations[INPUTS] = inputs.into();
                annotations[RENEW_AFTER] =
                    (now_s + (DAY * self.days).as_secs() * 2 / 3).to_string().into();
                let issued = issue::sign(&ca, &self.subject(name, names), self.days)?;
                if let Some(defect) = issued.defect {
                    return Err(Failure::failed(format!("cannot issue {name}: {defect}")));
                }
                let files =
                    [("ca.crt", &ca_pem), ("tls.crt", &issued.cert), ("tls.key", &issued.key)];
                secret["data"] = encoded(&files);
            }
            secrets.push((name.clone(), secret));
        }
        Ok(secrets)
    }

    /// Fails if a stored certificate has another origin, or if its CA is missing.
    fn check_ownership(&self, stored: &Secrets) -> Result<(), Failure> {
        for (name, secret) in stored.iter().filter(|(name, _)| **name != self.ca) {
            if secret["metadata"]["annotations"][INPUTS].is_null() {
                return Err(Failure::failed(format!("the chart has not issued the secret {name}"))
                    .hint("set tls.mode=secret to use it, or delete it to get a new certificate"));
            }
            if !stored.contains_key(&self.ca) {
                let message = format!(
                    "the secret {name} exists, but that of its CA, {}, is missing",
                    self.ca
                );
                return Err(Failure::failed(message).hint(
                    "restore the CA's secret; or delete all certificates of the release to get a \
                     new CA, which disconnects every client",
                ));
            }
        }
        Ok(())
    }

    /// Returns the stored secret or an empty one, marked so that Helm keeps it.
    fn kept_secret(&self, stored: &Secrets, name: &str) -> Value {
        let mut secret = stored.get(name).cloned().unwrap_or_else(|| {
            let (kind, metadata) = ("kubernetes.io/tls", &self.metadata);
            json!({ "apiVersion": "v1", "kind": "Secret", "type": kind, "metadata": metadata })
        });
        secret["metadata"]["name"] = name.into();
        secret["metadata"]["annotations"][POLICY] = "keep".into();
        secret
    }

    fn subject(&self, secret: &str, names: &Identity) -> Subject {
        if secret == self.nodes {
            Subject::Node([&names.dns_names[..], &names.ip_addresses].concat())
        } else {
            Subject::Client(names.common_name.clone())
        }
    }
}

fn encoded(files: &[(&str, &String)]) -> Value {
    files.iter().map(|(name, text)| (*name, Base64::encode_string(text.as_bytes()))).collect()
}

/// Returns a file of a secret, or nothing if it is missing or malformed.
fn decoded(secret: &Value, name: &str) -> String {
    let bytes = secret["data"][name].as_str().and_then(|text| Base64::decode_vec(text).ok());
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(host: &str) -> Plan {
        let nodes = json!({ "commonName": "n", "dnsNames": [host], "ipAddresses": ["::1"] });
        let certificates =
            json!({ "tls": nodes, "app": { "commonName": "app", "dnsNames": ["app"] } });
        let plan = json!({ "ca": "ca", "nodes": "tls", "certificates": certificates, "days": 3, "metadata": {} });
        serde_json::from_value(plan).unwrap()
    }

    fn installed() -> Secrets {
        plan("db").secrets(&Secrets::new(), 0).unwrap().into_iter().collect()
    }

    /// Regression: each rendering of the chart had another CA.
    #[test]
    fn ca_stays_and_only_changed_or_aging_certificates_are_reissued() {
        let stored = installed();
        let changed = |host, now_s| -> Vec<String> {
            let secrets = plan(host).secrets(&stored, now_s).unwrap().into_iter();
            secrets.filter(|(name, secret)| stored[name] != *secret).map(|(name, _)| name).collect()
        };
        let renewal_s = 2 * DAY.as_secs();
        assert_eq!(changed("db", renewal_s - 1), [""; 0]);
        assert_eq!(changed("db", renewal_s), ["app", "tls"]);
        assert_eq!(changed("other", 0), ["tls"]);
        assert_eq!(decoded(&stored["app"], "ca.crt"), decoded(&stored["ca"], "tls.crt"));
    }

    #[test]
    fn foreign_secret_and_missing_ca_are_refused() {
        let refusal = |stored: &Secrets| plan("db").secrets(stored, 0).unwrap_err().message;
        let (mut foreign, mut orphans) = (installed(), installed());
        foreign.get_mut("tls").unwrap()["metadata"] = json!({});
        assert_eq!(refusal(&foreign), "the chart has not issued the secret tls");
        orphans.remove("ca");
        assert!(refusal(&orphans).ends_with("its CA, ca, is missing"));
    }
}
