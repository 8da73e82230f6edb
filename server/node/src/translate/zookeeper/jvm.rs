//! Finds the system properties of a ZooKeeper server in the options of its JVM.

use std::path::Path;

use super::java::{Entry, read_bytes};
use crate::translate::error::{TranslateError, invalid};

/// The variables from which a JVM takes options, in the order of rising precedence. The command
/// line ranks between the last two.
pub(super) const VARIABLES: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];

/// The main class that decides between a standalone server and an ensemble.
pub(super) const MAIN: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
const STANDALONE_MAIN: &str = "org.apache.zookeeper.server.ZooKeeperServerMain";

/// The properties without the prefix `zookeeper.`, which have no effect in `zoo.cfg`.
pub(super) const UNPREFIXED: [&str; 7] = [
    "java.net.preferIPv4Stack",
    "java.net.preferIPv6Addresses",
    "java.security.auth.login.config",
    "jdk.net.hosts.file",
    "jute.maxbuffer",
    "readonlymode.enabled",
    "znode.container.checkIntervalMs",
];

/// The beginnings of the JVM's own properties that can restrict access.
const SECURITY: [&str; 8] = [
    "com.sun.net.ssl.",
    "com.sun.security.",
    "java.security.manager",
    "java.security.policy",
    "java.security.properties",
    "jdk.certpath.",
    "jdk.tls.",
    "ocsp.",
];

/// The beginnings of the properties that the start scripts set for logging.
const LOGGING: [&str; 3] = ["zookeeper.jmx.", "zookeeper.log.", "zookeeper.root.logger"];

/// The beginnings of the options that name a file with further options.
const INCLUDES: [&str; 3] = ["@", "-XX:Flags=", "-XX:VMOptionsFile="];

/// The properties on a command line, or in a part of one.
#[derive(Default)]
pub(super) struct CommandLine {
    /// The properties in the order of rising precedence.
    pub(super) properties: Vec<Entry>,
    /// Whether the words include the main class, and therefore all options.
    pub(super) is_complete: bool,
    /// Whether `properties` includes those from [`VARIABLES`].
    pub(super) has_environment: bool,
    /// Whether the main class never runs an ensemble.
    pub(super) is_standalone: bool,
}

impl CommandLine {
    /// Reads `/proc/PID/cmdline` with the `environ` beside it, or the output of `ps`.
    pub(super) fn read(path: &Path) -> Result<CommandLine, TranslateError> {
        let (text, origin) = (read_lossy(path)?, path.display().to_string());
        let mut line = if text.contains('\0') {
            CommandLine::parse(&text.split_terminator('\0').collect::<Vec<_>>(), &origin)?
        } else {
            CommandLine::parse(&text.split_ascii_whitespace().collect::<Vec<_>>(), &origin)?
        };
        if !line.is_complete {
            let problem = format!(
                "this is not the whole command line of a ZooKeeper server, because {MAIN} is \
                 missing; use /proc/PID/cmdline of the java process"
            );
            return Err(invalid(origin, problem));
        }
        let environment = path.with_file_name("environ");
        if path.ends_with("cmdline") && environment.exists() {
            line.add_environment(&environment)?;
        }
        Ok(line)
    }

    /// Parses the words after `--`, of which each may be a list of options.
    pub(super) fn of_arguments(arguments: &[String]) -> Result<CommandLine, TranslateError> {
        let mut words = Vec::new();
        for argument in arguments {
            if argument.contains(" -") {
                words.extend(argument.split_ascii_whitespace());
            } else {
                words.push(argument.as_str());
            }
        }
        CommandLine::parse(&words, "the Java options")
    }

    /// Parses words, and refuses those that a shell or `ps` may have split or left quoted.
    fn parse(words: &[&str], origin: &str) -> Result<CommandLine, TranslateError> {
        let main = words.iter().position(|it| [MAIN, STANDALONE_MAIN].contains(it));
        if main.is_some_and(|at| words.len() != at + 2) {
            return Err(invalid(origin, "expected only the path of zoo.cfg after the main class"));
        }
        let options = &words[..main.unwrap_or(words.len())];
        let mut properties = Vec::new();
        for (at, word) in options.iter().enumerate() {
            let Some(entry) = property(word, origin)? else {
                if word.find("-D").is_some_and(|start| configures_server(&word[start..])) {
                    let problem = "a -D option is quoted, or part of another word; pass each \
                        option as the JVM receives it";
                    return Err(invalid(origin, problem));
                }
                continue;
            };
            let is_split = options.get(at + 1).is_some_and(|next| !next.starts_with('-'));
            if is_split || entry.value.starts_with(['"', '\'']) && main.is_none() {
                let problem =
                    format!("the value of {} has quotes or spaces; use --pid PID", entry.name);
                return Err(invalid(origin, problem));
            }
            properties.push(entry);
        }
        let is_standalone = main.is_some_and(|at| words[at] == STANDALONE_MAIN);
        let is_complete = main.is_some();
        Ok(CommandLine { properties, is_complete, has_environment: false, is_standalone })
    }

    fn add_environment(&mut self, path: &Path) -> Result<(), TranslateError> {
        let text = read_lossy(path)?;
        let of_variable = |name: &str| {
            let value = text.split('\0').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            let value = value.unwrap_or_default();
            let origin = format!("{name} in {}", path.display());
            let words: Vec<&str> = value.split_ascii_whitespace().collect();
            if value.contains(['"', '\'']) && words.iter().any(|it| configures_server(it)) {
                let problem = "quotes are not supported; use a copy of the command line, and pass \
                    the options of this variable after --";
                return Err(invalid(origin, problem));
            }
            CommandLine::parse(&words, &origin).map(|it| it.properties)
        };
        let [tool, launcher, last] = VARIABLES.map(of_variable);
        let own = std::mem::take(&mut self.properties);
        self.properties = [tool?, launcher?, own, last?].into_iter().flatten().collect();
        self.has_environment = true;
        Ok(())
    }
}

/// Parses one option; `None` if it does not configure the server. The name loses the prefix
/// `zookeeper.`, which ZooKeeper adds to the names in `zoo.cfg`.
pub(super) fn property(option: &str, origin: &str) -> Result<Option<Entry>, TranslateError> {
    if INCLUDES.iter().any(|it| option.starts_with(it)) {
        let problem = format!(
            "{option} names a file of further options; use a copy of the command line in which \
             they replace it"
        );
        return Err(invalid(origin, problem));
    }
    let Some(assignment) = option.strip_prefix("-D") else { return Ok(None) };
    let (name, value) = assignment.split_once('=').unwrap_or((assignment, ""));
    let name = match name.strip_prefix("zookeeper.") {
        // With the prefix, the JVM's properties have no effect.
        Some(short) if is_unprefixed(short) => Some(name),
        Some(short) => (!LOGGING.iter().any(|it| name.starts_with(it))).then_some(short),
        None => Some(name).filter(|it| is_unprefixed(it)),
    };
    Ok(name.map(|name| Entry {
        name: name.to_owned(),
        value: value.to_owned(),
        origin: origin.to_owned(),
    }))
}

/// Whether a word, without its quotes, would configure the server if its JVM received it.
pub(super) fn configures_server(word: &str) -> bool {
    !matches!(property(&word.replace(['"', '\''], ""), ""), Ok(None))
}

fn is_unprefixed(name: &str) -> bool {
    UNPREFIXED.contains(&name) || SECURITY.iter().any(|it| name.starts_with(it))
}

/// Reads a file as UTF-8, and replaces invalid bytes.
pub(super) fn read_lossy(path: &Path) -> Result<String, TranslateError> {
    Ok(String::from_utf8_lossy(&read_bytes(path)?).into_owned())
}
