//! Named contexts: `contexts.toml` stores the endpoints and credentials of each cluster.

use std::collections::BTreeMap;
use std::env::home_dir;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use support::text::{self, ReadError};
use support::toml_syntax;
use toml::{Table, Value};

use crate::outcome::Failure;

/// The valid setting names in a context (a named cluster in `contexts.toml`). Each name matches a
/// command-line flag.
const KEYS: [&str; 7] =
    ["endpoints", "cacert", "cert", "key", "user", "password_file", "token_file"];

/// The connection settings of one named cluster.
#[derive(Debug, Default)]
pub(super) struct Context {
    name: String,
    dir: PathBuf,
    settings: BTreeMap<String, String>,
}

impl Context {
    /// Loads the context `name` from the user's contexts file.
    pub(super) fn named(name: &str) -> Result<Context, Failure> {
        let Some(path) = file(|variable| std::env::var_os(variable)) else {
            return Err(Failure::usage(format!(
                "cannot locate the contexts file for context `{name}`"
            ))
            .hint("set HOLDFAST_CONTEXTS to the path of contexts.toml"));
        };
        Context::read(&path, name)
    }

    fn read(path: &Path, name: &str) -> Result<Context, Failure> {
        let invalid =
            |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", path.display()));
        let example = format!(
            "the file is TOML; define a context with a [{name}] header followed by a line such \
             as endpoints = \"10.0.0.1:7400\""
        );
        let text = text::read(path, text::FILE_MIB_MAX).map_err(|error| match error {
            ReadError::Io(_) => invalid(&error).hint(&example),
            ReadError::TooLarge(_) | ReadError::Encoding(_) => invalid(&error),
        })?;
        let table = parse(&text).map_err(|error| invalid(&error))?;
        let Some(found) = table.get(name) else {
            let names = table.keys().cloned().collect::<Vec<_>>().join(", ");
            return Err(invalid(&format!("unknown context `{name}`; available contexts: {names}"))
                .hint(&example));
        };
        let Value::Table(found) = found else {
            return Err(invalid(&format!("`{name}` is not a TOML table")).hint(&example));
        };
        let mut settings = BTreeMap::new();
        for (key, value) in found {
            if !KEYS.contains(&key.as_str()) {
                let keys = KEYS.join(", ");
                return Err(invalid(&format!(
                    "[{name}] has the unknown key `{key}`; valid keys are {keys}"
                )));
            }
            let value = text_of(key, value)
                .map_err(|error| invalid(&format!("[{name}] {key}: {error}")))?;
            settings.insert(key.clone(), value);
        }
        let dir = path.parent().unwrap_or(Path::new("")).to_owned();
        Ok(Context { name: name.to_owned(), dir, settings })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the value of the setting `key`, in the syntax of the corresponding command-line
    /// flag.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(String::as_str)
    }

    /// The value of a path setting. `~/` is the home directory, and a relative path starts at the
    /// directory of the contexts file.
    pub(super) fn path(&self, key: &str) -> Option<PathBuf> {
        let path = Path::new(self.text(key)?);
        let in_home = path.strip_prefix("~").ok().and_then(|rest| Some(home_dir()?.join(rest)));
        Some(in_home.unwrap_or_else(|| self.dir.join(path)))
    }
}

/// Parses the contexts file as TOML. Errors include the line number.
fn parse(text: &str) -> Result<Table, String> {
    toml::from_str(text).map_err(|error| {
        let mistakes = toml_syntax::explain_errors(text, &[error]).into_iter();
        let lines = mistakes.map(|(line, message)| format!("line {line}: {message}"));
        lines.collect::<Vec<_>>().join("\n")
    })
}

/// Converts the TOML value of the setting `key` to the syntax of the corresponding command-line
/// flag.
fn text_of(key: &str, value: &Value) -> Result<String, &'static str> {
    let text = match value.as_array() {
        Some(items) if key == "endpoints" => {
            let items: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            items.map(|items| items.join(","))
        }
        _ => value.as_str().map(str::to_owned),
    };
    let text = text.ok_or("must be a quoted string")?;
    if text.is_empty() {
        Err("must not be empty; set a value or remove the line")
    } else {
        Ok(text)
    }
}

/// The path of the contexts file: `HOLDFAST_CONTEXTS`, or `holdfast/contexts.toml` in the user's
/// configuration directory.
fn file(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let path = |name| variable(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    path("HOLDFAST_CONTEXTS").or_else(|| {
        let home = path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")))?;
        Some(home.join("holdfast/contexts.toml"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, name: &str) -> Result<Context, Failure> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("contexts.toml");
        std::fs::write(&path, text).unwrap();
        let mut context = Context::read(&path, name)?;
        context.dir = PathBuf::from("/there");
        Ok(context)
    }

    #[test]
    fn context_paths_are_relative_to_the_contexts_file() {
        let text = "[prod]\r\nendpoints = \"a:1,b:1\"\r\ncacert = \"ca.crt\"\r\nkey = \"/k\"\r\n";
        let context = read(text, "prod").unwrap();
        assert_eq!(context.text("endpoints"), Some("a:1,b:1"));
        assert_eq!(context.path("cacert"), Some(PathBuf::from("/there/ca.crt")));
        assert_eq!((context.path("key"), context.path("cert")), (Some(PathBuf::from("/k")), None));
    }

    #[test]
    fn invalid_contexts_file_gives_a_specific_error() {
        for (text, expected) in [
            ("[test]\n", "unknown context `prod`; available contexts: test"),
            ("prod = 1\n", "`prod` is not a TOML table"),
            ("[prod]\nendpoint = \"a:1\"\n", "unknown key `endpoint`; valid keys are endpoints"),
            ("[prod]\nendpoints = 7400\n", "[prod] endpoints: must be a quoted string"),
            ("[prod\n", "contexts.toml: "),
        ] {
            let failure = read(text, "prod").unwrap_err();
            assert!(failure.message.contains(expected), "{}", failure.message);
            assert_eq!(failure.exit.code(), 2);
        }
    }

    #[test]
    fn contexts_path_comes_from_the_variable_or_the_config_directory() {
        let of = |variables: &[(&str, &str)]| {
            file(|name| variables.iter().find(|(it, _)| *it == name).map(|(_, value)| value.into()))
        };
        let home = ("HOME", "/home/a");
        assert_eq!(of(&[home, ("HOLDFAST_CONTEXTS", "/x")]), Some("/x".into()));
        assert_eq!(of(&[home]), Some("/home/a/.config/holdfast/contexts.toml".into()));
        assert_eq!(
            of(&[home, ("XDG_CONFIG_HOME", "/c")]),
            Some("/c/holdfast/contexts.toml".into())
        );
        assert_eq!(of(&[]), None);
    }
}
