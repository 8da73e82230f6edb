//! Collects etcd's flags from its command line, its variables and its files.

use std::path::{Path, PathBuf};

use super::yaml::{self, Document};
use crate::config::{etcd_flag_of_variable, is_etcd_flag};
use crate::translate::draft::Source;
use crate::translate::error::{TranslateError, invalid, read};
use crate::translate::{Note, NoteKind};

/// The places that configure an etcd member, in increasing precedence.
#[derive(Clone, Debug, Default)]
pub struct EtcdInput {
    /// The environment. It is used only without `files`.
    pub variables: Vec<(String, String)>,
    /// YAML files of etcd, pod manifests, and files with one `ETCD_NAME=VALUE` per line.
    pub files: Vec<PathBuf>,
    /// The command line, with or without the program.
    pub words: Vec<String>,
}

#[derive(Default)]
struct Collected {
    flags: Source,
    notes: Vec<Note>,
}

impl EtcdInput {
    /// Returns the value of each flag, and notes on the input that etcd ignores.
    pub(super) fn flags(&self) -> Result<(Source, Vec<Note>), TranslateError> {
        let mut all = Collected::default();
        if self.files.is_empty() {
            all.add_variables(&self.variables);
        }
        for path in &self.files {
            all.add_file(path)?;
        }
        all.add_words(&self.words)?;
        if let Some(path) = all.flags.remove("config-file").filter(|path| !path.is_empty()) {
            for name in std::mem::take(&mut all.flags).into_keys() {
                all.ignore(&name, "etcd ignores flags and variables beside --config-file");
            }
            all.add_file(Path::new(&path))?;
        }
        if all.flags.is_empty() {
            let problem =
                "no setting found; name a file, set ETCD_* variables, or pass flags after --";
            return Err(invalid("etcd", problem));
        }
        Ok((all.flags, all.notes))
    }
}

impl Collected {
    fn add_file(&mut self, path: &Path) -> Result<(), TranslateError> {
        let text = read(path)?;
        if text.lines().any(|line| line.trim_end() == "[Service]") {
            let problem = "a systemd unit or drop-in cannot be translated directly; name the files \
                of its EnvironmentFile, copy the variables of its Environment to a file with one \
                NAME=VALUE per line, and pass the flags of its ExecStart after --";
            return Err(invalid(path.display(), problem));
        }
        if let Some(variables) = environment_file(path, &text)? {
            self.add_variables(&variables);
            return Ok(());
        }
        match yaml::parse(path, &text)? {
            Document::Configuration(flags) => {
                for (name, value) in flags {
                    self.add(&name, value);
                }
            }
            Document::Pod(container) => {
                let mut pod = Collected::default();
                pod.add_variables(&container.variables);
                pod.add_words(&container.words)?;
                self.notes.extend(pod.notes);
                for (name, value) in pod.flags {
                    self.add(&name, container.on_host(&value));
                }
            }
        }
        Ok(())
    }

    fn add_variables(&mut self, variables: &[(String, String)]) {
        for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("ETCD_")) {
            match etcd_flag_of_variable(name) {
                Some(flag) => self.add(&flag, value.clone()),
                None => self.ignore(name, "it is not a flag of etcd's server"),
            }
        }
    }

    fn add_words(&mut self, words: &[String]) -> Result<(), TranslateError> {
        let is_flag = |word: &&String| word.starts_with('-') && word.parse::<i64>().is_err();
        let mut words = words.iter().peekable();
        words.next_if(|program| !is_flag(program));
        let mut previous = "the program";
        while let Some(word) = words.next() {
            if !is_flag(&word) {
                return Err(invalid(
                    "etcd's flags",
                    format!("the word after {previous} is not a flag"),
                ));
            }
            let (name, value) = match word.split_once('=') {
                Some(pair) => pair,
                None => (word.as_str(), words.next_if(|it| !is_flag(it)).map_or("true", |it| it)),
            };
            if name.contains(char::is_whitespace) || value.contains(" --") {
                return Err(invalid(
                    "etcd's flags",
                    "pass each flag as a word of its own, unquoted",
                ));
            }
            self.add(name.trim_start_matches('-'), value.to_owned());
            previous = name;
        }
        Ok(())
    }

    fn add(&mut self, name: &str, value: String) {
        let stable = name.strip_prefix("experimental-").filter(|it| is_etcd_flag(it));
        self.flags.insert(stable.unwrap_or(name).to_owned(), value);
    }

    fn ignore(&mut self, name: &str, text: &str) {
        let (setting, text) = (name.to_owned(), text.to_owned());
        self.notes.push(Note { kind: NoteKind::Ignored, setting, text });
    }
}

/// Parses a file for systemd's `EnvironmentFile` or for a shell. Returns `None` if the file assigns
/// no `ETCD_*` variable.
fn environment_file(
    path: &Path,
    text: &str,
) -> Result<Option<Vec<(String, String)>>, TranslateError> {
    let joined = text.replace("\\\n", "");
    let lines = joined.lines().map(|line| line.trim().trim_start_matches("export ").trim_start());
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';']));
    let pairs: Vec<_> = lines.map(|line| line.split_once('=').unwrap_or((line, ""))).collect();
    if !pairs.iter().any(|(name, _)| name.starts_with("ETCD_") && !name.contains(':')) {
        return Ok(None);
    }
    pairs.into_iter().map(|pair| assignment(path, pair)).collect::<Result<_, _>>().map(Some)
}

/// Parses one `NAME=VALUE`. Any other shell syntax is an error, because it may set further flags.
fn assignment(
    path: &Path,
    (name, value): (&str, &str),
) -> Result<(String, String), TranslateError> {
    let (name, value) = (name.trim(), value.trim());
    let quoted = |quote: char| value.strip_prefix(quote)?.split_once(quote);
    let bare = value.split_once(char::is_whitespace).unwrap_or((value, ""));
    let (value, rest) = quoted('"').or_else(|| quoted('\'')).unwrap_or(bare);
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let start = name.split_whitespace().next().unwrap_or_default();
    let problem = if !is_name || !(rest.is_empty() || rest.trim_start().starts_with('#')) {
        format!("the line that starts with `{start}` is not a single NAME=VALUE")
    } else if value
        .split_whitespace()
        .any(|word| word.starts_with('-') && word.parse::<i64>().is_err())
    {
        // Packages pass such a variable to etcd as its command line.
        format!("{name} holds flags")
    } else {
        return Ok((name.to_owned(), value.to_owned()));
    };
    let remedy = "translate a copy with one variable per line, and pass any flags after --";
    Err(invalid(path.display(), format!("{problem}; {remedy}")))
}
