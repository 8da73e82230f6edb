//! Finds the options that the start scripts pass to the server's JVM, without running them.
//!
//! Only comments and assignments are accepted. Any other statement, and any option whose use
//! depends on how the server is started, is refused with a request for the server's command line.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::java::Entry;
use super::jvm::{self, read_lossy};
use crate::translate::error::{TranslateError, invalid};

/// The variables that `zkServer.sh` passes to the server, in the order of rising precedence.
const SERVER_FLAGS: [&str; 2] = ["SERVER_JVMFLAGS", "JVMFLAGS"];
const CLIENT_FLAGS: &str = "CLIENT_JVMFLAGS";
/// The variable that Debian's service passes to the server instead of [`SERVER_FLAGS`].
const DEBIAN_FLAGS: &str = "JAVA_OPTS";
const DEBIAN_SCRIPT: &str = "environment";

/// The variables that the scripts have set so far.
#[derive(Default)]
struct Shell {
    variables: BTreeMap<String, Value>,
    /// The file and line at which each word first appeared.
    origins: BTreeMap<String, String>,
}

#[derive(Clone, Default)]
struct Value {
    text: String,
    /// Whether `text` lacks a part that only the server's environment has.
    is_partial: bool,
}

/// Returns the properties that the scripts beside `file` set, in the order of rising precedence.
pub(super) fn properties(file: &Path) -> Result<Vec<Entry>, TranslateError> {
    let mut shell = Shell::default();
    for script in scripts(file) {
        shell.run(&script, file)?;
    }
    let flags = SERVER_FLAGS.iter().filter_map(|name| shell.variables.get(*name));
    let mut properties = Vec::new();
    for word in flags.flat_map(|it| it.text.split_ascii_whitespace()) {
        properties.extend(jvm::property(word, &shell.origins[word])?);
    }
    Ok(properties)
}

/// Refuses scripts that pass options through the JVM's variables, which no command line shows.
pub(super) fn require_no_jvm_variables(file: &Path) -> Result<(), TranslateError> {
    for script in scripts(file) {
        for (line, number) in read_lossy(&script)?.lines().zip(1_u32..) {
            let name = jvm::VARIABLES.iter().find(|it| line.contains(**it));
            if let Some(name) = name.filter(|_| !line.trim_start().starts_with('#')) {
                let problem = format!("a command line does not show {name}; use --pid PID");
                return Err(invalid(format!("{}:{number}", script.display()), problem));
            }
        }
    }
    Ok(())
}

/// The scripts that exist, in the order in which they run.
fn scripts(file: &Path) -> Vec<PathBuf> {
    let beside = [DEBIAN_SCRIPT, "zookeeper-env.sh", "java.env"].map(|it| file.with_file_name(it));
    // Debian has /etc/default/zookeeper in addition to /etc/zookeeper/conf.
    let absolute = std::path::absolute(file).ok().filter(|_| is_debian(file));
    let defaults = absolute.and_then(|it| Some(it.ancestors().nth(3)?.join("default/zookeeper")));
    beside.into_iter().chain(defaults).filter(|it| it.is_file()).collect()
}

fn is_debian(file: &Path) -> bool {
    file.with_file_name(DEBIAN_SCRIPT).is_file()
}

fn refusal(origin: &str, cause: &str) -> TranslateError {
    let problem = format!(
        "{cause}; pass the running server's command line with --pid PID or --command-line FILE"
    );
    invalid(origin, problem)
}

impl Shell {
    fn run(&mut self, script: &Path, file: &Path) -> Result<(), TranslateError> {
        let text = read_lossy(script)?;
        let (mut rest, mut line) = (text.as_str(), 1);
        while !rest.is_empty() {
            let (before, origin) = (rest, format!("{}:{line}", script.display()));
            let cause = "only running the script shows what this statement does";
            let assignment = self.statement(&mut rest).ok_or_else(|| refusal(&origin, cause))?;
            line += before[..before.len() - rest.len()].matches('\n').count();
            let Statement::Assignment(name, value) = assignment else { continue };
            if let Some(cause) = objection(name, &value, script, file) {
                return Err(refusal(&origin, &cause));
            }
            for word in value.text.split_ascii_whitespace() {
                self.origins.entry(word.to_owned()).or_insert_with(|| origin.clone());
            }
            // The start script changes `ZOOCFG` between the two files.
            if name != "ZOOCFG" {
                self.variables.insert(name.to_owned(), value);
            }
        }
        Ok(())
    }

    /// Parses a statement with the end of its line; `None` for any other syntax.
    fn statement<'a>(&self, rest: &mut &'a str) -> Option<Statement<'a>> {
        let blanks = [' ', '\t'];
        *rest = rest.trim_start_matches(blanks);
        let exported = rest.strip_prefix("export").filter(|it| it.starts_with(blanks));
        *rest = exported.unwrap_or(*rest).trim_start_matches(blanks);
        let name = take_name(rest);
        let statement = match (name, rest.strip_prefix('=')) {
            (Some(name), Some(after)) => {
                *rest = after;
                Statement::Assignment(name, self.value(rest)?)
            }
            (Some(_), None) if exported.is_none() => return None,
            _ => Statement::Empty,
        };
        let (end, next) = rest.split_once('\n').unwrap_or((*rest, ""));
        let comment = end.trim_start_matches(blanks);
        let is_separated = name.is_none() || comment.len() < end.len();
        *rest = next;
        (comment.is_empty() || comment.starts_with('#') && is_separated).then_some(statement)
    }

    /// Parses and expands the right side of an assignment.
    fn value(&self, rest: &mut &str) -> Option<Value> {
        let (mut value, mut quote) = (Value::default(), None);
        loop {
            let Some(letter) = rest.chars().next() else {
                return quote.is_none().then_some(value);
            };
            if quote.is_none() && [' ', '\t', '\n'].contains(&letter) {
                return Some(value);
            }
            *rest = &rest[letter.len_utf8()..];
            match (quote, letter) {
                (_, _) if letter.is_control() && !['\t', '\n'].contains(&letter) => return None,
                (None, '"' | '\'') => quote = Some(letter),
                (Some(open), _) if open == letter => quote = None,
                (Some('\''), _) => value.text.push(letter),
                (_, '\\') => *rest = rest.strip_prefix('\n')?,
                (_, '$') => {
                    let expanded = self.expand(rest)?;
                    value.text.push_str(&expanded.text);
                    value.is_partial |= expanded.is_partial;
                }
                (_, '`') => return None,
                (None, _) if !letter.is_alphanumeric() && !"%*+,-./:=@_".contains(letter) => {
                    return None;
                }
                _ => value.text.push(letter),
            }
        }
    }

    /// Expands `NAME` or `{NAME}`. The options that the service itself passes count as empty, and a
    /// note tells the operator about them.
    fn expand(&self, rest: &mut &str) -> Option<Value> {
        let braced = rest.strip_prefix('{');
        *rest = braced.unwrap_or(*rest);
        let name = take_name(rest)?;
        if braced.is_some() {
            *rest = rest.strip_prefix('}')?;
        } else if rest.strip_prefix("\\\n").is_some_and(|it| !it.starts_with([' ', '\t'])) {
            // The name may continue on the next line.
            return None;
        }
        let unset = Value { text: String::new(), is_partial: !is_passed_to_jvm(name) };
        Some(self.variables.get(name).cloned().unwrap_or(unset))
    }
}

enum Statement<'a> {
    /// A comment, a blank line, or an `export` without a value.
    Empty,
    Assignment(&'a str, Value),
}

fn take_name<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let end = rest.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let (name, after) = rest.split_at(end.unwrap_or(rest.len()));
    if !name.starts_with(|it: char| !it.is_ascii_digit()) {
        return None;
    }
    *rest = after;
    Some(name)
}

/// Whether some way of starting the server passes this variable to its JVM.
fn is_passed_to_jvm(name: &str) -> bool {
    SERVER_FLAGS.contains(&name) || jvm::VARIABLES.contains(&name) || name == DEBIAN_FLAGS
}

/// Explains why an assignment in `script` leaves the options of the server with `file` uncertain.
fn objection(name: &str, value: &Value, script: &Path, file: &Path) -> Option<String> {
    let (text, path) = (value.text.as_str(), Path::new(&value.text));
    let is_elsewhere = match name {
        "ZOOCFG" => path.file_name() != file.file_name(),
        // This directory decides which java.env runs.
        "ZOOCFGDIR" if !script.ends_with(DEBIAN_SCRIPT) => {
            path.canonicalize().ok() != file.with_file_name(".").canonicalize().ok()
        }
        "ZOOMAIN" => text != jvm::MAIN,
        _ => name == "IFS",
    };
    let is_used = SERVER_FLAGS.contains(&name) && !is_debian(file);
    if is_elsewhere {
        Some(format!("{name} changes how the server starts, or which files it reads"))
    } else if value.is_partial && is_passed_to_jvm(name) {
        Some(format!("{name} uses a variable that the scripts do not set"))
    } else if !is_used
        && name != CLIENT_FLAGS
        && text.split_ascii_whitespace().any(jvm::configures_server)
    {
        Some(format!("whether the server uses {name} depends on how it is started"))
    } else {
        None
    }
}
