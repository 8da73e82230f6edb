//! Renders the effective configuration, as JSON or as a TOML file that reproduces it.

use std::fmt::Write;

use serde_json::json;
use support::text::visible;
use toml::Value;

use super::settings::{SETTINGS, Setting};
use super::{Loaded, NodeConfig};

/// The settings whose default no single value stands for. The first differs between reads and
/// watches, and the others follow the memory limit.
const VARYING_DEFAULTS: [&str; 4] =
    ["history-bytes-max", "cache-bytes-max", "client-bytes-max", "watch-bytes-max"];

impl Loaded {
    /// All settings as a TOML file, each with a comment that names its origin.
    pub fn to_file(&self) -> String {
        let mut text = format!("# Effective configuration of node {}.\n\n", self.config.id);
        for setting in SETTINGS.iter().filter(|setting| setting.flag != "peers") {
            let varies =
                VARYING_DEFAULTS.contains(&setting.flag) && !self.given.contains_key(setting.flag);
            let line = match self.value_text(setting).filter(|_| !varies) {
                Some(value_text) => format!("{} = {}", setting.key(), literal(&value_text)),
                None => format!("# {}: {}", setting.key(), setting.default_text()),
            };
            put(&mut text, &line, &self.origin(setting));
        }
        if !self.config.peers.is_empty() {
            let peers = Setting::by_flag("peers").expect("peers is in SETTINGS");
            put(&mut text, "\n[peers]", &self.origin(peers));
            for (id, address) in &self.config.peers {
                put(&mut text, &format!("{id} = {}", literal(address)), "");
            }
        }
        text
    }

    /// All settings by key, each with its `value` and its `source`. An unset value is null.
    pub fn to_json(&self) -> serde_json::Value {
        let entry = |setting: &Setting| {
            let value = match self.value_text(setting) {
                _ if setting.flag == "peers" => json!(self.config.peers),
                Some(value_text) if setting.value_name.is_empty() => json!(value_text == "true"),
                None if setting.value_name.is_empty() => json!(false),
                // The JSON type depends on the setting, not on the value, so that a size is always
                // a string, with or without a unit.
                Some(value_text) if matches!(setting.value_name, "N" | "MS") => {
                    json!(value_text.parse::<u64>().ok())
                }
                value_text => json!(value_text),
            };
            (setting.key(), json!({ "value": value, "source": self.origin(setting) }))
        };
        serde_json::Value::Object(SETTINGS.iter().map(entry).collect())
    }

    /// The explicitly set values, as `key=value` pairs, except for the flags in `omitted`.
    pub fn overrides(&self, omitted: &[&str]) -> String {
        let settings = SETTINGS.iter().filter(|setting| !omitted.contains(&setting.flag));
        let pair = |setting: &Setting| {
            Some(format!("{}={}", setting.key(), visible(&self.given.get(setting.flag)?.value)))
        };
        settings.filter_map(pair).collect::<Vec<_>>().join(" ")
    }

    /// A setting's value, written as on the command line. Returns `None` for an unset setting whose
    /// default is only a description, such as "disabled".
    fn value_text(&self, setting: &Setting) -> Option<String> {
        let given = self.given.get(setting.flag).map(|given| setting.displayed(&given.value));
        given.or_else(|| default_value_text(&self.config, setting.flag))
    }

    fn origin(&self, setting: &Setting) -> String {
        let given = self.given.get(setting.flag);
        given.map_or_else(|| "default".to_owned(), |given| visible(&given.origin.location(setting)))
    }
}

fn put(text: &mut String, line: &str, origin: &str) {
    let mark = if origin.is_empty() { "" } else { " # " };
    writeln!(text, "{line}{mark}{origin}").expect("writing to a string cannot fail");
}

/// The effective value of an unset setting, written as on the command line. Returns `None` if this
/// function has no case for `flag`; the caller then shows the default from the help text.
fn default_value_text(config: &NodeConfig, flag: &str) -> Option<String> {
    let zookeeper = &config.zookeeper.options;
    Some(match flag {
        "id" => config.id.to_string(),
        "listen" => config.listen.clone(),
        "peer-listen" => config.peer_listen.clone(),
        "advertise" => config.advertise.clone(),
        "data" => config.data.to_str()?.to_owned(),
        "certificate-names" => config.certificate_rule.to_string(),
        "io" => config.io.to_string(),
        "zookeeper-sasl-superuser" => {
            zookeeper.sasl_superuser.as_deref().unwrap_or("none").to_owned()
        }
        "value-bytes-max" => size(config.value_bytes_max as u64),
        "checkpoint-interval-bytes" => size(config.checkpoint_interval_bytes),
        "slot-bytes" => size(config.slot_bytes),
        "history" => "auto".to_owned(),
        "history-changes-max" => {
            config.history.filter(|limits| limits.changes < u64::MAX)?.changes.to_string()
        }
        "history-bytes-max" => {
            size(config.history.filter(|limits| limits.value_bytes < u64::MAX)?.value_bytes)
        }
        "inflight-frames-max" => config.inflight_frames_max.to_string(),
        "connections-max" => config.connections_max.to_string(),
        "watch-bytes-max" => size(config.memory.watch_bytes_max),
        "client-bytes-max" => size(config.memory.request_bytes_max),
        "slow-request" => format!("{}ms", config.slow_request.as_millis()),
        "log-format" => config.log_format.to_string(),
        "tick-ms" => config.tick_ms.to_string(),
        "heartbeat-ms" => config.heartbeat_ms.to_string(),
        "election-timeout-ms" => config.election_timeout_ms.to_string(),
        "client-threads" => config.client_threads.to_string(),
        "recent-bytes-max" => size(config.recent_bytes_max as u64),
        "cache-bytes-max" => size(config.cache_bytes_max as u64),
        "clean-below-percent" => config.clean_below_percent.to_string(),
        "clean-bytes-per-second" => size(config.clean_bytes_per_second),
        "scrub-bytes-per-second" => size(config.scrub_bytes_per_second),
        "recovery-threads" => config.recovery_threads.to_string(),
        "etcd-advertise" if config.etcd.listen.is_some() => config.etcd.options.advertise.join(","),
        "etcd-quota-bytes" => size(config.etcd.options.quota_bytes),
        "etcd-reconfig-stable-ms" => config.etcd.options.reconfig_stable.as_millis().to_string(),
        "etcd-request-bytes-max" => size(config.etcd.options.request_bytes_max as u64),
        "etcd-txn-ops-max" => config.etcd.options.txn_ops_max.to_string(),
        "etcd-watch-progress-interval" => {
            format!("{}s", config.etcd.options.watch_progress_interval.as_secs())
        }
        "etcd-token-ttl" => format!("{}ms", config.etcd.options.token_ttl.as_millis()),
        "etcd-streams-max" => config.etcd.options.streams_max.to_string(),
        "zookeeper-packet-bytes-max" => size(zookeeper.packet_bytes_max as u64),
        "zookeeper-session-timeout-min" => format!("{}ms", zookeeper.session_timeout_ms_min),
        "zookeeper-session-timeout-max" => format!("{}ms", zookeeper.session_timeout_ms_max),
        "zookeeper-container-grace" => format!("{}ms", zookeeper.container_grace_ms),
        "kafka-advertise" => config.kafka.advertised()?.clone(),
        "kafka-partitions" => config.kafka.options.partitions.to_string(),
        _ => return None,
    })
}

/// Formats a size in the largest unit that divides it evenly.
fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.iter().find(|(shift, _)| bytes > 0 && bytes.is_multiple_of(1 << shift));
    unit.map_or_else(|| bytes.to_string(), |(shift, name)| format!("{}{name}", bytes >> shift))
}

/// Converts a value in flag syntax to a TOML literal.
pub(crate) fn literal(value_text: &str) -> String {
    let number = value_text.parse::<i64>().ok().filter(|number| number.to_string() == value_text);
    match (number, value_text) {
        (Some(number), _) => number.to_string(),
        (None, "true" | "false") => value_text.to_owned(),
        (None, _) => Value::from(value_text).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ffi::OsString;

    use super::*;

    fn load(file: &str, env: &[(&str, &str)], flags: &[(&str, &str)]) -> (String, Loaded) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, file).unwrap();
        let env = |name: &str| {
            let found = env.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| OsString::from(value))
        };
        let flags: Vec<(&str, String)> =
            flags.iter().map(|(flag, value)| (*flag, (*value).to_owned())).collect();
        let loaded = Loaded::from_sources(Some(&path), env, &flags).unwrap();
        (path.display().to_string(), loaded)
    }

    /// Asserts that `text` contains `line` as a whole line.
    #[track_caller]
    fn has(text: &str, line: &str) {
        assert!(text.lines().any(|known| known == line), "`{line}` is not in:\n{text}");
    }

    #[test]
    fn each_value_is_annotated_with_its_origin() {
        let file = "data = '/d \"1\"'\nid = 2\n\n[peers]\n1 = 'a:1'\n2 = 'b:1'\n";
        let env = [("HOLDFAST_TICK_MS", "5")];
        let (path, loaded) = load(file, &env, &[("space-max", "20GiB"), ("lease-reads", "true")]);
        let text = loaded.to_file();
        has(&text, &format!("id = 2 # {path}, line 2"));
        has(&text, &format!("data = '/d \"1\"' # {path}, line 1"));
        has(&text, &format!("[peers] # {path}, line 4"));
        has(&text, "2 = \"b:1\"");
        has(&text, "tick_ms = 5 # HOLDFAST_TICK_MS");
        has(&text, "space_max = \"20GiB\" # --space-max");
        has(&text, "lease_reads = true # --lease-reads");
        has(&text, "value_bytes_max = \"1MiB\" # default");
        has(&text, "peer_listen = \"[::]:1\" # default");
        has(&text, "# join: off # default");
    }

    #[test]
    fn rendered_file_reproduces_the_configuration() {
        let peers = "1=10.0.0.1:1,2=10.0.0.2:1";
        let many = [("peers", peers), ("id", "2"), ("space-max", "1GiB"), ("history", "keep")];
        for flags in [&[][..], &[("data", "/ä 'b' \"c\" \\")], &many, &[("history", "90s")]] {
            let (_, loaded) = load("", &[], flags);
            let (_, again) = load(&loaded.to_file(), &[], &[]);
            assert_eq!(again.config, loaded.config);
        }
    }

    /// Guards against a setting that is missing from `default_value_text`. The rendered file would
    /// show such a setting as a comment, without its value.
    #[test]
    fn every_default_is_rendered_as_a_value() {
        let (_, loaded) = load("", &[], &[]);
        let lines = loaded.to_file();
        let unknown = lines.lines().filter_map(|line| line.strip_prefix("# ")?.split_once(':'));
        let unknown: BTreeSet<&str> = unknown.map(|(key, _)| key).collect();
        let without_default = [
            "admin_listen",
            "metrics_listen",
            "data_key_file",
            "ignore_foreign_data",
            "join",
            "join_unencrypted",
            "tls_cert",
            "tls_key",
            "tls_ca",
            "tls_crl",
            "tls_crl_reset",
            "tls_peer_ca",
            "tls_peer_crl",
            "tls_peer_cert",
            "tls_peer_key",
            "tls_optional",
            "tls_require_certs",
            "tls_allow_invalid",
            "insecure",
            "initial_admin",
            "space_max",
            "memory_max",
            "history_bytes_max",
            "watch_bytes_max",
            "client_bytes_max",
            "cache_bytes_max",
            "lease_reads",
            "stale_reads_max",
            "replace_wiped_after",
            "auto_add_address",
            "cluster_id",
            "jwt_keys",
            "jwt_issuer",
            "jwt_audience",
            "jwt_user_claim",
            "jwt_user_prefix",
            "jwt_password_users",
            "jwt_unverified_email",
            "jwt_etcd_tokens",
            "etcd_listen",
            "etcd_advertise",
            "etcd_name",
            "etcd_tls_cert",
            "etcd_tls_key",
            "etcd_tls_ca",
            "etcd_tls_crl",
            "etcd_client_certs",
            "etcd_plaintext",
            "etcd_partial_snapshots",
            "etcd_plaintext_snapshots",
            "zookeeper_listen",
            "zookeeper_tls_cert",
            "zookeeper_tls_key",
            "zookeeper_tls_ca",
            "zookeeper_tls_crl",
            "zookeeper_client_certs",
            "zookeeper_plaintext",
            "zookeeper_tls_optional",
            "zookeeper_list_clients",
            "zookeeper_anonymous",
            "zookeeper_sasl_users",
            "zookeeper_require_sasl",
            "zookeeper_super_digest",
            "zookeeper_read_only",
            "zookeeper_no_ttl_znodes",
            "zookeeper_servers",
            "kafka_listen",
            "kafka_advertise",
            "kafka_tls_cert",
            "kafka_tls_key",
            "kafka_tls_ca",
            "kafka_tls_crl",
            "kafka_client_certs",
            "kafka_plaintext",
            "kafka_no_auto_create",
            "kafka_retention_age",
            "kafka_retention_bytes",
        ];
        assert_eq!(unknown, without_default.into());
    }
}
