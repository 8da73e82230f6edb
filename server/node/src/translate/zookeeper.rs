//! Translates the configuration of a ZooKeeper server.
//!
//! ZooKeeper turns an entry `NAME` of `zoo.cfg` into the Java property `zookeeper.NAME`, so this
//! module names both without the prefix.

mod java;
mod security;
mod servers;

use std::path::{Path, PathBuf};

use protocol::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};

use super::cluster::dual_stack;
use super::draft::{Draft, Source};
use super::error::{TranslateError, invalid, read};
use super::output::Translation;
use super::{NoteKind, Options};

/// The scripts beside `zoo.cfg` that set Java options.
const SCRIPTS: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];

/// The Java properties without the prefix `zookeeper.`, which have no effect in `zoo.cfg`.
const UNPREFIXED: [&str; 4] = [
    "java.security.auth.login.config",
    "jute.maxbuffer",
    "readonlymode.enabled",
    "znode.container.checkIntervalMs",
];

/// The beginnings of names that have no equivalent, separated by spaces, with what holdfast does.
const ABSENT: &[(&str, &str)] = &[
    ("admin.", "there is no AdminServer; admin_listen serves a console and status pages"),
    ("audit.", "denied requests are always logged with the target `audit`"),
    ("autopurge. dataLogDir forceSync preAllocSize snap", "it tunes ZooKeeper's storage"),
    (
        "electionAlg initLimit syncLimit syncEnabled quorum.cnxn.",
        "it tunes ZooKeeper's peer protocol",
    ),
    ("group. weight.", "a quorum is a majority of the voters"),
    ("localSessions", "every session belongs to the cluster"),
    ("maxClientCnxns", "at connections_max, the address with the most connections yields"),
    ("metricsProvider.", "metrics_listen serves holdfast's metrics"),
    ("reconfigEnabled standaloneEnabled", "`holdfast member` changes the members"),
    ("requireClientAuthScheme", "ZooKeeper ignores it, too; see zookeeper_require_sasl"),
    ("allowSaslFailedClients", "a failed SASL exchange closes the connection"),
    ("X509AuthenticationProvider.superUser", "no certificate bypasses ACLs"),
    ("kerberos. jaasLoginRenew", "Kerberos is not supported"),
    ("serverCnxnFactory", "one implementation serves all clients"),
    ("sasl.client client.secure clientCnxnSocket", "it configures clients"),
];

/// The parts of a name that suggest a restriction of access.
const SECURITY_WORDS: [&str; 9] =
    ["acl", "auth", "certpath", "fips", "ocsp", "sasl", "secur", "ssl", "tls"];

/// The beginnings of the JVM's own properties that can restrict TLS.
const JVM_SECURITY: [&str; 6] = [
    "com.sun.net.ssl.",
    "com.sun.security.",
    "java.security.properties",
    "jdk.certpath.",
    "jdk.tls.",
    "ocsp.",
];

/// The places that configure a ZooKeeper server.
#[derive(Clone, Debug, Default)]
pub struct ZooKeeperInput {
    /// The `zoo.cfg` file.
    pub file: PathBuf,
    /// The server's ID; `None` reads the file `myid` in its data directory.
    pub myid: Option<u64>,
    /// Options of the JVM. They override those of the scripts beside `file`.
    pub java_options: Vec<String>,
    /// The path at which the caller stores [`Translation::sasl_users`].
    pub sasl_users_file: Option<PathBuf>,
}

/// Translates the configuration of one ZooKeeper server.
pub fn from_zookeeper(
    input: &ZooKeeperInput,
    options: &Options,
) -> Result<Translation, TranslateError> {
    let mut draft = input.draft(options)?;
    let data = draft.take("dataDir");
    let data = data
        .ok_or_else(|| invalid(input.file.display(), "dataDir is missing; is this a zoo.cfg?"))?;
    let myid = || input.myid.map_or_else(|| read_myid(&Path::new(&data).join("myid")), Ok);
    let (mut cluster, client) = servers::cluster(&mut draft, myid)?;
    cluster.has_peer_tls = security::peer_tls(&mut draft, !cluster.peers.is_empty())?;
    client_port(&mut draft, client)?;
    cluster.apply(&mut draft);
    security::acls(&mut draft)?;
    let sasl_users = security::sasl(&mut draft)?;
    if sasl_users.is_some() {
        let problem = "the JAAS file has passwords; name a file for them with --sasl-users FILE";
        let file = input.sasl_users_file.as_ref().ok_or_else(|| invalid("SASL", problem))?;
        draft.set("zookeeper-sasl-users", file.display());
    }
    limits(&mut draft)?;
    monitoring(&mut draft)?;
    let text = format!(
        "the node starts empty, and does not open {data}; copy the tree with `holdfast import \
         zookeeper` before clients connect"
    );
    draft.note(NoteKind::Action, "dataDir", text);
    report_rest(&mut draft);
    draft.finish(sasl_users)
}

impl ZooKeeperInput {
    /// Merges the Java properties, `zoo.cfg` and the dynamic configuration, as ZooKeeper does.
    fn draft<'a>(&self, options: &'a Options) -> Result<Draft<'a>, TranslateError> {
        let entries = java::properties(&read(&self.file)?);
        let mut properties = Vec::new();
        for script in SCRIPTS.map(|name| self.file.with_file_name(name)) {
            if script.is_file() {
                properties.extend(java::properties_in_script(&read(&script)?));
            }
        }
        for option in &self.java_options {
            // A word may be a quoted list of options.
            match java::property(option).filter(|_| !option.contains(" -")) {
                Some(property) => properties.push(property),
                None => properties.extend(java::properties_in_script(option)),
            }
        }
        let of_server = |(name, value): (String, String)| {
            let is_kept = UNPREFIXED.contains(&name.as_str())
                || JVM_SECURITY.iter().any(|start| name.starts_with(*start));
            let kept = is_kept.then_some(name.as_str());
            Some((name.strip_prefix("zookeeper.").or(kept)?.to_owned(), value))
        };
        let mut source: Source = properties.into_iter().filter_map(of_server).collect();
        let (misplaced, entries): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(name, _)| UNPREFIXED.contains(&name.as_str()));
        source.extend(entries);
        if let Some(file) = source.remove("dynamicConfigFile").map(PathBuf::from) {
            // The files may have been copied from the server together.
            let beside = self.file.with_file_name(file.file_name().unwrap_or_default());
            let file = if !file.exists() && beside.exists() { beside } else { file };
            source
                .extend(java::properties(&read(&file)?).into_iter().filter(|it| it.0 != "version"));
        }
        let mut draft = Draft::new(source, options);
        for (name, _) in misplaced {
            let text = "ZooKeeper ignores it in zoo.cfg; pass it as a Java option after --";
            draft.note(NoteKind::Action, &name, text);
        }
        if self.java_options.is_empty() {
            let text = "only the scripts beside zoo.cfg were read; if the service passes other -D \
                options, such as a JAAS file or required SASL, translate again with them after --";
            draft.note(NoteKind::Action, "Java properties", text);
        }
        Ok(draft)
    }
}

fn read_myid(path: &Path) -> Result<u64, TranslateError> {
    let text = read(path).map_err(|error| invalid("myid", format!("{error}; pass --myid N")))?;
    text.trim().parse().map_err(|_| invalid(path.display(), "expected the ID of the server"))
}

/// Sets the ZooKeeper port. `in_entry` is the client address in this server's `server.ID` entry.
fn client_port(draft: &mut Draft<'_>, in_entry: Option<String>) -> Result<(), TranslateError> {
    let plain =
        take_address(draft, "clientPort", "clientPortAddress")?.or(in_entry.map(dual_stack));
    let secure = take_address(draft, "secureClientPort", "secureClientPortAddress")?;
    let is_unified = draft.is_on("client.portUnification")? && plain.is_some();
    if is_unified {
        draft.set("zookeeper-tls-optional", true);
        if secure.is_some() {
            let text = "secureClientPort also accepts plaintext, because the setting applies to \
                every address";
            draft.note(NoteKind::Weaker, "client.portUnification", text);
        }
    } else if plain.is_some() {
        draft.set("zookeeper-plaintext", true);
    }
    if is_unified || secure.is_some() {
        security::client_tls(draft)?;
    } else if !draft.take_all("ssl.").is_empty() {
        draft.note(NoteKind::Ignored, "ssl.*", "no client port has TLS");
    }
    let addresses: Vec<String> =
        plain.into_iter().chain(secure.map(|it| format!("tls://{it}"))).collect();
    if addresses.is_empty() {
        return Err(invalid("clientPort", "the server has no client port"));
    }
    draft.set("zookeeper-listen", addresses.join(","));
    Ok(())
}

fn take_address(
    draft: &mut Draft<'_>,
    port: &str,
    host: &str,
) -> Result<Option<String>, TranslateError> {
    let host = draft.take(host).unwrap_or_else(|| "0.0.0.0".to_owned());
    let host =
        if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host };
    let number = draft.take_positive(port)?;
    number.map(|number| draft.shift(port, &format!("{host}:{number}")).map(dual_stack)).transpose()
}

fn limits(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    let tick_ms = draft.take_positive("tickTime")?.unwrap_or(3_000);
    for (name, flag, ticks) in [
        ("minSessionTimeout", "zookeeper-session-timeout-min", 2),
        ("maxSessionTimeout", "zookeeper-session-timeout-max", 20),
    ] {
        let ms = draft.take_positive(name)?.unwrap_or(tick_ms.saturating_mul(ticks));
        let ms = draft.clamp(name, ms, SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX, "ms");
        draft.set(flag, format!("{ms}ms"));
    }
    for (name, flag, allowed, unit, suffix) in [
        ("jute.maxbuffer", "zookeeper-packet-bytes-max", 64..=4 << 20, "bytes", ""),
        ("maxCnxns", "connections-max", 1..=1_000_000, "connections", ""),
        (UNPREFIXED[3], "zookeeper-container-grace", 1..=SESSION_TTL_MS_MAX, "ms", "ms"),
    ] {
        if let Some(value) = draft.take_positive(name)? {
            let value = draft.clamp(name, value, allowed, unit);
            draft.set(flag, format!("{value}{suffix}"));
        }
    }
    if draft.is_on("readonlymode.enabled")? {
        draft.set("zookeeper-read-only", true);
    }
    if !draft.is_on("extendedTypesEnabled")? {
        draft.set("zookeeper-no-ttl-znodes", true);
    }
    Ok(())
}

fn monitoring(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    const WORDS: &str = "4lw.commands.whitelist";
    let list = draft.take(WORDS).unwrap_or_default();
    let allows = |word| list.split(',').any(|it| it.trim() == word);
    if allows("*") || allows("cons") {
        draft.set("zookeeper-list-clients", true);
    }
    if !allows("*") {
        let text = "ruok, srvr, stat, mntr, conf, isro, envi and wchs are always answered";
        draft.note(NoteKind::Changed, WORDS, text);
    }
    let provider = draft.take("metricsProvider.className");
    if provider.is_some_and(|it| it.ends_with("PrometheusMetricsProvider")) {
        let port = draft.take_positive("metricsProvider.httpPort")?.unwrap_or(7_000);
        let host = draft.take("metricsProvider.httpHost").unwrap_or_else(|| "0.0.0.0".to_owned());
        let address = draft.shift("metricsProvider.httpPort", &format!("{host}:{port}"))?;
        if draft.take_all("metricsProvider.ssl.").is_empty() {
            draft.set("metrics-listen", dual_stack(address));
            let text = "the port serves holdfast's metrics, which have other names";
            draft.note(NoteKind::Changed, "metricsProvider.className", text);
        } else {
            let text = "the metrics port is left out, because it has no TLS; admin_listen has";
            draft.note(NoteKind::Action, "metricsProvider.className", text);
        }
    }
    Ok(())
}

/// Reports the settings that no rule has taken.
fn report_rest(draft: &mut Draft<'_>) {
    for name in draft.take_all("").into_keys() {
        let row =
            ABSENT.iter().find(|(starts, _)| starts.split(' ').any(|it| name.starts_with(it)));
        let may_restrict = SECURITY_WORDS.iter().any(|it| name.to_ascii_lowercase().contains(it));
        match row {
            Some((_, instead)) => draft.note(NoteKind::Ignored, &name, *instead),
            None if may_restrict => {
                draft.note(NoteKind::Weaker, &name, "unknown setting, which may restrict access");
            }
            None => draft.note(NoteKind::Ignored, &name, "unknown setting"),
        }
    }
}
