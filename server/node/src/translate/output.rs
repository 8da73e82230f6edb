//! The result of a translation, as a TOML file or as JSON.

use std::collections::BTreeMap;

use serde_json::json;
use support::text::visible;
use toml::Value;

use super::Note;
use super::error::TranslateError;
use crate::config::{NodeConfig, SETTINGS, Setting, literal};

/// The settings of a node, and what they leave out.
pub struct Translation {
    /// The values by flag, written as on the command line.
    pub(super) settings: BTreeMap<&'static str, String>,
    /// The remarks, most important first.
    pub notes: Vec<Note>,
    /// The contents of the file that `zookeeper_sasl_users` names. The caller writes that file.
    pub sasl_users: Option<String>,
}

impl Translation {
    /// Checks that a node accepts the settings. Certificate files are not opened.
    pub fn validate(&self) -> Result<(), TranslateError> {
        let flags: Vec<_> = self.settings.clone().into_iter().collect();
        NodeConfig::load(None, |_| None, &flags)?;
        Ok(())
    }

    /// The settings as a file for `--config`, with the notes as comments.
    pub fn to_file(&self) -> String {
        let mut lines: Vec<String> = self.notes.iter().map(|it| format!("# {it}")).collect();
        lines.push(String::new());
        for (setting, value) in self.values() {
            let value = if setting.is_list() && value.contains(',') {
                Value::from(value.split(',').collect::<Vec<_>>()).to_string()
            } else {
                literal(value)
            };
            lines.push(format!("{} = {value}", setting.key()));
        }
        lines.join("\n") + "\n"
    }

    /// The settings by key, written as on the command line, and the notes.
    pub fn to_json(&self) -> serde_json::Value {
        let settings: BTreeMap<_, _> = self.values().map(|(it, value)| (it.key(), value)).collect();
        let note =
            |it: &Note| json!({ "kind": it.kind.name(), "setting": it.setting, "text": it.text });
        json!({ "settings": settings, "notes": self.notes.iter().map(note).collect::<Vec<_>>() })
    }

    fn values(&self) -> impl Iterator<Item = (&'static Setting, &str)> {
        SETTINGS.iter().filter_map(|it| Some((it, self.settings.get(it.flag)?.as_str())))
    }
}

impl std::fmt::Display for Note {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}: {}", self.kind.label(), visible(&self.setting), visible(&self.text))
    }
}
