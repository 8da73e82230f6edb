//! Combines etcd's command line, its variables and its files into the flags that are in effect.
//!
//! | etcd has | In effect | The operator's flags after `--` |
//! | --- | --- | --- |
//! | No YAML file | Flags and variables | Replace them |
//! | `--config-file` after `--`, or in a variable beside them | Only the file | Are etcd's, so they are ignored |
//! | A YAML file in any other way | Only the file | Replace its keys, with a note |

use std::path::{Path, PathBuf};

use support::text::{self, ReadError};

use super::command_line;
use super::flags::{Flags, affects_access};
use super::launch::{Files, Launch};
use super::variables::{self, Variable};
use super::yaml::{self, Document};
use crate::translate::NoteKind;
use crate::translate::draft::Source;
use crate::translate::error::{TranslateError, USE_PID, invalid, read};

const CONFIG_FILE: &str = "config-file";

/// The places that configure an etcd member, in increasing precedence.
#[derive(Clone, Debug, Default)]
pub struct EtcdInput {
    /// The environment. It is used only without `files` and `pid`.
    pub variables: Vec<(String, String)>,
    /// etcd's YAML file, a pod manifest, or files with one `ETCD_NAME=VALUE` per line.
    pub files: Vec<PathBuf>,
    /// A running etcd, whose command line and environment are used instead of `files`.
    pub pid: Option<u32>,
    /// The command line, with or without the program.
    pub words: Vec<String>,
}

impl EtcdInput {
    /// Returns the flags that are in effect, with this machine's paths.
    pub(super) fn flags(&self) -> Result<Flags, TranslateError> {
        let mut flags = Flags::default();
        let (launch, named_yaml) = self.launch(&mut flags)?;
        let (mut own, mut given) =
            (command_line::parse(&launch.words)?, command_line::parse(&self.words)?);
        flags.set_variables(&launch.variables);
        let [given_path, own_path, variable_path] = [&mut given, &mut own, &mut flags.values]
            .map(|source| source.remove(CONFIG_FILE).filter(|path| !path.is_empty()));
        flags.set_all(own);
        let are_given_ignored = given_path.is_some()
            || variable_path.is_some() && matches!(launch.files, Files::Shared);
        let path = match (given_path, own_path.or(variable_path)) {
            (Some(path), _) => Some(PathBuf::from(path)),
            (None, Some(path)) => Some(launch.files.readable(&path).ok_or_else(|| {
                invalid(CONFIG_FILE, format!("{path} is not on a hostPath volume; {USE_PID}"))
            })?),
            (None, None) => None,
        };
        let yaml = path.map(|path| yaml::configuration(&path, &read(&path)?)).transpose()?;
        if let Some(yaml) = yaml.or(named_yaml) {
            let ignored =
                if are_given_ignored { std::mem::take(&mut given) } else { Source::new() };
            flags = replace_with_yaml(flags, yaml, &ignored, &given);
        } else if flags.values.is_empty()
            && given.is_empty()
            && self.files.is_empty()
            && self.pid.is_none()
        {
            let problem = "no setting found; name a file or --pid, set ETCD_* variables, or pass flags after --";
            return Err(invalid("etcd", problem));
        }
        move_to_host(&mut flags, &launch);
        flags.set_all(given);
        Ok(flags)
    }

    /// Returns how etcd starts, and the flags of its YAML file if that is among `files`.
    fn launch(&self, notes: &mut Flags) -> Result<(Launch, Option<Flags>), TranslateError> {
        if let Some(pid) = self.pid {
            return Ok((Launch::of_process(pid)?, None));
        }
        let (mut launch, mut named_yaml) = (Launch::default(), None);
        if self.files.is_empty() {
            let variables = self.variables.iter().cloned();
            launch.variables =
                variables.map(|(name, value)| Variable { name, value, origin: None }).collect();
        }
        for path in &self.files {
            let text = read_verbatim(path)?;
            if text.lines().any(|line| line.trim_end() == "[Service]") {
                let problem = format!("a systemd unit or drop-in cannot be translated; {USE_PID}");
                return Err(invalid(path.display(), problem));
            }
            if variables::is_variable_file(&text) {
                let file = variables::parse(path, &text)?;
                if file.has_exports {
                    let text = format!(
                        "systemd ignores lines with `export`; unless a shell reads {}, {USE_PID}",
                        path.display()
                    );
                    notes.note(NoteKind::Action, "export", text);
                }
                launch.variables.extend(file.variables);
                continue;
            }
            match yaml::parse(path, &text::normalize(&text))? {
                Document::Configuration(flags) if named_yaml.is_none() => named_yaml = Some(flags),
                Document::Pod(pod) if self.files.len() == 1 => launch = pod,
                Document::Configuration(_) | Document::Pod(_) => {
                    let problem = "etcd reads one YAML file, and a pod no files of variables; name \
                        only the file that is in effect";
                    return Err(invalid(path.display(), problem));
                }
            }
        }
        Ok((launch, named_yaml))
    }
}

/// Reads a file with its line endings and its byte order mark, which matter to a shell and to
/// systemd. Both allow any encoding in a comment.
fn read_verbatim(path: &Path) -> Result<String, TranslateError> {
    let read = || -> Result<String, ReadError> {
        let bytes = text::read_bytes(path, text::FILE_MIB_MAX)?;
        // A file in UTF-16 can only be a copy that the operator has saved.
        Ok(if bytes.contains(&0) {
            text::decode(&bytes)?
        } else {
            String::from_utf8_lossy(&bytes).into_owned()
        })
    };
    read().map_err(|source| TranslateError::Read { path: path.to_owned(), source })
}

/// Replaces `flags` with those of etcd's YAML file, and reports the flags beside the file.
fn replace_with_yaml(flags: Flags, mut yaml: Flags, ignored: &Source, applied: &Source) -> Flags {
    for name in flags.values.keys().chain(ignored.keys()) {
        yaml.note(NoteKind::Ignored, name, "etcd ignores flags and variables beside --config-file");
    }
    for name in applied.keys() {
        let kind = if affects_access(name) { NoteKind::Weaker } else { NoteKind::Changed };
        let text = "etcd ignores flags beside its YAML file, but the translation lets this flag \
            replace the file's setting";
        yaml.note(kind, name, text);
    }
    yaml.notes.extend(flags.notes);
    yaml
}

/// Replaces the paths in a container with those of this machine, and reports what differs between
/// the two.
fn move_to_host(flags: &mut Flags, launch: &Launch) {
    let mut missing = Vec::new();
    for (name, value) in flags.values.iter_mut().filter(|(_, value)| !value.is_empty()) {
        let mut on_host = |path: &str| {
            launch.files.on_host(path).unwrap_or_else(|| {
                missing.push((name.clone(), path.to_owned()));
                path.to_owned()
            })
        };
        if name.ends_with("-file") {
            *value = on_host(value);
        } else if name == "auth-token" {
            let options = value.split(',').map(|option| match option.strip_prefix("pub-key=") {
                Some(path) if !path.is_empty() => format!("pub-key={}", on_host(path)),
                _ => option.to_owned(),
            });
            *value = options.collect::<Vec<_>>().join(",");
        } else if name == "data-dir" {
            *value = launch.files.on_host(value).unwrap_or_else(|| value.clone());
        }
    }
    for (name, path) in missing {
        let text = format!("{path} is a file in etcd's container; give the node a copy of it");
        flags.note(NoteKind::Action, &name, text);
    }
    if launch.has_own_network {
        let text = "etcd's addresses are those of its container; run the node in the same kind of \
            container, because a wildcard or loopback address on the host admits more clients";
        flags.note(NoteKind::Action, "listen-client-urls", text);
    }
}
