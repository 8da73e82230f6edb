//! Translates the configuration of an etcd member or a ZooKeeper server into that of a node.
//!
//! Every setting of the source is either translated or reported in a [`Note`]. A restriction that
//! holdfast cannot enforce fails the translation, unless the operator accepts the loss by name.
//! Notes quote no value that may be a secret.

mod cluster;
mod draft;
mod error;
mod etcd;
mod output;
mod zookeeper;

use std::path::PathBuf;

pub use self::error::TranslateError;
pub use self::etcd::{EtcdInput, from_etcd};
pub use self::output::Translation;
pub use self::zookeeper::{ZooKeeperInput, from_zookeeper};

/// The operator's choices for a translation.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The amount by which every port of the source is raised.
    pub port_offset: u16,
    /// The directory for certificates that the source does not have as PEM files.
    pub tls_directory: PathBuf,
    /// The settings of the source whose restrictions may be lost.
    pub accepted: Vec<String>,
    /// Flags of `serve`, with values that replace the translated ones.
    pub overrides: Vec<(&'static str, String)>,
}

/// A remark on one setting of the source.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Note {
    /// What the remark means for the operator.
    pub kind: NoteKind,
    /// The name of the setting, as the source spells it.
    pub setting: String,
    /// What holdfast does, or what the operator must do.
    pub text: String,
}

/// The kinds of [`Note`], from most to least important.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NoteKind {
    /// holdfast does not enforce a restriction of the source.
    Weaker,
    /// The operator must act before the node replaces the source.
    Action,
    /// holdfast behaves differently.
    Changed,
    /// The setting has no equivalent, and restricts no access.
    Ignored,
}

impl NoteKind {
    /// The name in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            NoteKind::Weaker => "weaker",
            NoteKind::Action => "action",
            NoteKind::Changed => "changed",
            NoteKind::Ignored => "ignored",
        }
    }

    /// The label in text output.
    pub fn label(self) -> &'static str {
        match self {
            NoteKind::Weaker => "weaker security",
            NoteKind::Action => "action needed",
            NoteKind::Changed => "different",
            NoteKind::Ignored => "no equivalent",
        }
    }
}
