//! The origin of a setting's value.

use std::path::PathBuf;

use super::settings::Setting;

/// A source of settings. Later variants take precedence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The configuration file.
    File {
        /// The path of the file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    /// The setting's environment variable.
    Variable,
    /// The setting's flag.
    Flag,
}

impl Origin {
    /// Describes where `setting` was set, for an error message. For a file, the text includes the
    /// key.
    pub fn describe(&self, setting: &Setting) -> String {
        match self {
            Origin::File { .. } => format!("{} in {}", setting.key(), self.location(setting)),
            Origin::Variable | Origin::Flag => self.location(setting),
        }
    }

    /// Where `setting` was set: a file and line (without the key), an environment variable or a
    /// flag.
    pub fn location(&self, setting: &Setting) -> String {
        match self {
            Origin::File { path, line } => format!("{}, line {line}", path.display()),
            Origin::Variable => setting.env_name(),
            Origin::Flag => format!("--{}", setting.flag),
        }
    }
}
