//! Where the value of a setting comes from.

use std::path::PathBuf;

use super::settings::Setting;

/// One of the places that a value can stand at; a later one is stronger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The configuration file.
    File {
        /// Its path.
        path: PathBuf,
        /// Counted from 1.
        line: usize,
    },
    /// The setting's environment variable.
    Variable,
    /// The setting's flag.
    Flag,
}

impl Origin {
    /// The place as an error names it: where to look, and for what.
    pub fn named(&self, setting: &Setting) -> String {
        match self {
            Origin::File { .. } => format!("{} in {}", setting.key(), self.place(setting)),
            Origin::Variable | Origin::Flag => self.place(setting),
        }
    }

    /// The place alone.
    pub fn place(&self, setting: &Setting) -> String {
        match self {
            Origin::File { path, line } => format!("{}, line {line}", path.display()),
            Origin::Variable => setting.env_name(),
            Origin::Flag => format!("--{}", setting.flag),
        }
    }
}
