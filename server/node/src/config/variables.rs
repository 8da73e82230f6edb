//! Detects environment variables that look like settings but have no effect: misspelled
//! `HOLDFAST_*` variables, and etcd's.

use std::ffi::{OsStr, OsString};

use super::foreign::etcd_flag_of_variable;
use super::settings::SETTINGS;

const PREFIX: &str = "HOLDFAST_";

/// Known `HOLDFAST_*` variables that are not node settings, without the prefix. The `holdfast`
/// command reads them, or sets them for its child processes.
const NON_SETTINGS: [&str; 25] = [
    "CONFIG",
    "LOG",
    "ENDPOINTS",
    "CACERT",
    "CERT",
    "KEY",
    "USER",
    "PASSWORD_FILE",
    "TOKEN_FILE",
    "CONTEXT",
    "CONTEXTS",
    "LOCK",
    "LOCKS",
    "FENCE",
    "SESSION",
    "LOCK_KEEPER_PID",
    "SESSION_KEEPER_PID",
    "REVISION",
    "BACKUP_KEY_FILE",
    "STORE_ENDPOINT",
    "STORE_REGION",
    "STORE_ALLOW_HTTP",
    "STORE_CA_FILE",
    "STORE_TIMEOUT",
    "INSTANCE_CREDENTIALS",
];

/// An environment variable that has no effect.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IgnoredVariable {
    pub(crate) message: String,
    /// Whether the name is so close to a setting that the operator probably relies on that setting.
    pub(crate) is_misspelled_setting: bool,
}

/// Returns a warning for each `HOLDFAST_*` variable that the program does not recognize, and one
/// for all `ETCD_*` variables that configure an etcd server.
pub fn unknown_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> Vec<String> {
    ignored_variables(variables).into_iter().map(|ignored| ignored.message).collect()
}

/// Like [`unknown_variables`], but also tells which variables are misspelled settings.
pub(crate) fn ignored_variables(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Vec<IgnoredVariable> {
    let ours: Vec<String> = SETTINGS.iter().map(|setting| setting.key().to_uppercase()).collect();
    let settings = || ours.iter().map(String::as_str).chain(["CONFIG"]);
    let known = || settings().chain(NON_SETTINGS);
    let mut of_etcd = Vec::new();
    let mut ignored: Vec<IgnoredVariable> = variables
        .filter_map(|(name, value)| {
            let name = name.to_string_lossy().into_owned();
            of_etcd.extend(etcd_flag_of_variable(&name).map(|_| name.clone()));
            let rest = name.strip_prefix(PREFIX)?;
            if known().any(|known| known == rest) || is_service_variable(rest, &value) {
                return None;
            }
            let nearest = nearest(known(), rest)?;
            let is_similar = 2 * distance(nearest, rest) <= rest.len();
            let hint = is_similar.then(|| format!("; did you mean {PREFIX}{nearest}?"));
            let message = format!("{name} is not a known setting{}", hint.unwrap_or_default());
            let is_misspelled_setting = !value.is_empty()
                && settings().any(|setting| setting == nearest)
                && is_misspelling(nearest, rest);
            Some(IgnoredVariable { message, is_misspelled_setting })
        })
        .collect();
    ignored.sort_unstable();
    if !of_etcd.is_empty() {
        of_etcd.sort_unstable();
        let message = format!(
            "holdfast ignores etcd's variables, here {}; `holdfast config from-etcd` translates them",
            of_etcd.join(", ")
        );
        ignored.push(IgnoredVariable { message, is_misspelled_setting: false });
    }
    ignored
}

/// Whether `given` adds a word to `known`, or differs from it in at most a quarter of its length.
fn is_misspelling(known: &str, given: &str) -> bool {
    given.strip_prefix(known).is_some_and(|added| added.starts_with('_'))
        || 4 * distance(known, given) <= given.len()
}

/// The name in `known` that is most similar to `given`.
pub(super) fn nearest<'a>(known: impl Iterator<Item = &'a str>, given: &str) -> Option<&'a str> {
    known.min_by_key(|known| distance(known, given))
}

/// Whether Kubernetes or Docker set this variable for a service named `holdfast` or `holdfast-…`.
fn is_service_variable(rest: &str, value: &OsStr) -> bool {
    let value = value.to_string_lossy();
    let is_port = |name: &str| name == "PORT" || name.ends_with("_PORT");
    let is_service = |name: &str| {
        let ends = |word| name.split_once(word).is_some_and(|(before, _)| is_word_boundary(before));
        ends("SERVICE_HOST") || ends("SERVICE_PORT")
    };
    // Matches names such as `PORT_7400_TCP` and `PORT_7400_TCP_ADDR`.
    let is_numbered = |name: &str| {
        name.split_once("PORT_").is_some_and(|(before, after)| {
            is_word_boundary(before) && after.starts_with(|first: char| first.is_ascii_digit())
        })
    };
    rest == "PORT"
        || is_port(rest) && value.contains("://")
        || is_service(rest)
        || is_numbered(rest)
}

fn is_word_boundary(before: &str) -> bool {
    before.is_empty() || before.ends_with('_')
}

/// The edit distance between two names, in which swapping neighbors is one edit. If one name is a
/// prefix of the other, the extra characters cost half, so that `DATA_DIR` is close to `DATA`.
fn distance(known: &str, given: &str) -> usize {
    if given.starts_with(known) || known.starts_with(given) {
        return given.len().abs_diff(known.len()) / 2;
    }
    strsim::osa_distance(known, given)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(variables: &[(&str, &str)]) -> Vec<String> {
        unknown_variables(variables.iter().map(|(name, value)| (name.into(), value.into())))
    }

    /// Regression test: `HOLDFAST_SPIN_US` got the advice to use `HOLDFAST_PEERS`, and two swapped
    /// letters did not count as a misspelling.
    #[test]
    fn only_a_similar_setting_is_suggested() {
        let removed = warnings(&[("HOLDFAST_SPIN_US", "0")]);
        assert_eq!(removed, ["HOLDFAST_SPIN_US is not a known setting"]);
        assert!(is_misspelling("HISTORY", "HISTROY"));
    }

    /// Regression test: `HOLDFAST_DATA_DIR` was silently ignored, so the node started with an empty
    /// store in the default directory.
    #[test]
    fn unknown_variable_gets_a_suggestion() {
        for (given, meant) in [
            ("HOLDFAST_DATA_DIR", "HOLDFAST_DATA"),
            ("HOLDFAST_DATADIR", "HOLDFAST_DATA"),
            ("HOLDFAST_LISTEN_ADDR", "HOLDFAST_LISTEN"),
            ("HOLDFAST_PEER", "HOLDFAST_PEERS"),
            ("HOLDFAST_ENDPOINT", "HOLDFAST_ENDPOINTS"),
            ("HOLDFAST_SLOT_SIZE", "HOLDFAST_SLOT_BYTES"),
            ("HOLDFAST_ELECTION_TIMEOUT", "HOLDFAST_ELECTION_TIMEOUT_MS"),
        ] {
            let [warning] = warnings(&[(given, "x")]).try_into().unwrap();
            assert!(warning.starts_with(&format!("{given} is not a known setting")), "{warning}");
            assert!(warning.contains(&format!("did you mean {meant}?")), "{warning}");
        }
    }

    #[test]
    fn only_a_name_close_to_a_setting_is_misspelled() {
        let is_misspelled = |name: &str, value: &str| {
            let variable = (format!("{PREFIX}{name}").into(), value.into());
            ignored_variables([variable].into_iter())[0].is_misspelled_setting
        };
        for name in ["DATA_KEYFILE", "DATA_DIR", "DATADIR", "PEER", "CLUSTERID", "CONFIG_FILE"] {
            assert!(is_misspelled(name, "x"), "{name}");
            assert!(!is_misspelled(name, ""), "{name}");
        }
        for name in ["ENDPOINT", "VERSION", "HOME", "IMAGE", "BIN", "OLD", "SEED", "PASSWORD"] {
            assert!(!is_misspelled(name, "x"), "{name}");
        }
    }

    #[test]
    fn known_variables_cause_no_warning() {
        for setting in SETTINGS {
            assert_eq!(warnings(&[(&setting.env_name(), "1")]), [""; 0]);
        }
        let others = ["CONFIG", "LOG", "ENDPOINTS", "LOCK", "FENCE"];
        assert!(
            others.iter().all(|name| warnings(&[(&format!("HOLDFAST_{name}"), "1")]).is_empty())
        );
        assert_eq!(warnings(&[("PATH", "/bin"), ("HOLDFASTER", "1")]), [""; 0]);
    }

    #[test]
    fn kubernetes_service_variables_cause_no_warning() {
        let of_services = [
            ("HOLDFAST_PORT", "tcp://10.0.0.1:7400"),
            ("HOLDFAST_SERVICE_HOST", "10.0.0.1"),
            ("HOLDFAST_SERVICE_PORT", "7400"),
            ("HOLDFAST_SERVICE_PORT_CLIENTS", "7400"),
            ("HOLDFAST_PORT_7400_TCP", "tcp://10.0.0.1:7400"),
            ("HOLDFAST_PORT_7400_TCP_ADDR", "10.0.0.1"),
            ("HOLDFAST_CLIENTS_SERVICE_HOST", "10.0.0.1"),
            ("HOLDFAST_CLIENTS_PORT", "tcp://10.0.0.1:7400"),
            ("HOLDFAST_CLIENTS_PORT_7400_TCP_PROTO", "tcp"),
        ];
        assert_eq!(warnings(&of_services), [""; 0]);
        assert_eq!(warnings(&[("HOLDFAST_LISTEN_PORT", "7400")]).len(), 1);
    }

    /// Regression test: the chart accepted a misspelled key of `config`, and restarted every pod.
    #[test]
    fn chart_lists_every_known_variable() {
        let keys = SETTINGS.iter().map(|setting| setting.key() + "\n");
        let mut lines: Vec<_> =
            keys.chain(NON_SETTINGS.map(|it| it.to_lowercase() + "\n")).collect();
        lines.sort_unstable();
        let path =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/helm/holdfast/files/settings.txt");
        if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
            std::fs::write(path, lines.concat()).unwrap();
        }
        let listed = std::fs::read_to_string(path).unwrap();
        assert_eq!(listed, lines.concat(), "HOLDFAST_REWRITE_GOLDEN=1 regenerates the list");
    }
}
