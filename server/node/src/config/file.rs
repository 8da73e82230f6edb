//! Parses the configuration file: TOML, with one key per setting.

use std::path::Path;

use support::text::{self, ReadError};
use support::toml_syntax::{self, line_at};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::foreign::{etcd_equivalent, foreign_format};
use super::layers::Layers;
use super::origin::Origin;
use super::settings::{SETTINGS, Setting};
use super::variables::nearest;

const ALLOWED: &str = "an integer, a string or a boolean; a list may be an array of strings, \
    and peers a table that maps IDs to addresses";

/// Reads the file at `path` into `layers`.
pub(super) fn apply(path: &Path, layers: &mut Layers) {
    let syntax = |message| ConfigError::Syntax { path: path.to_owned(), message };
    let text = match text::read(path, text::FILE_MIB_MAX) {
        Ok(text) => text,
        Err(ReadError::Io(source)) => {
            return layers.add_file_error(ConfigError::Read { path: path.to_owned(), source });
        }
        Err(error) => return layers.add_file_error(syntax(error.to_string())),
    };
    if let Some((format, command)) = foreign_format(&text) {
        let path = path.to_owned();
        return layers.add_file_error(ConfigError::Foreign { path, format, command });
    }
    let (table, errors) = DeTable::parse_recoverable(&text);
    let errors = toml_syntax::explain_errors(&text, &errors);
    let broken: Vec<usize> = errors.iter().map(|(line, _)| *line).collect();
    for (line, message) in errors {
        layers.add_file_error(syntax(format!("line {line}: {message}")));
    }
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    for (key, value) in entries {
        let line = line_at(&text, key.span().start);
        // Ignore whatever the parser recovered from a line with a syntax error.
        if !broken.contains(&line) {
            File { path, text: &text }.apply_key(line, key.get_ref(), value.get_ref(), layers);
        }
    }
}

struct File<'a> {
    path: &'a Path,
    text: &'a str,
}

impl File<'_> {
    fn apply_key(&self, line: usize, key: &str, value: &DeValue<'_>, layers: &mut Layers) {
        let Some(setting) = Setting::by_key(key) else {
            return self.unknown(line, key, value, layers);
        };
        if let DeValue::Table(table) = value
            && setting.flag == "peers"
            && !self.validate_peers(setting, table, layers)
        {
            return;
        }
        let origin = Origin::File { path: self.path.to_owned(), line };
        let text = match value.as_array().filter(|_| setting.is_list()) {
            Some(items) => {
                let items = items.iter().map(|item| item.get_ref().as_str());
                items.collect::<Option<Vec<_>>>().map(|items| items.join(","))
            }
            None => as_text(value),
        };
        match text {
            Some(text) => layers.set(setting, origin, &text),
            None => layers.reject_value(setting, &origin, &shown(value), ALLOWED.to_owned()),
        }
    }

    fn unknown(&self, line: usize, key: &str, value: &DeValue<'_>, layers: &mut Layers) {
        let (path, key) = (self.path.to_owned(), key.to_owned());
        // Every file that `config print` of 0.1.6 has written contains this key.
        if key == "spin_us" {
            return layers.add_key_error(None, ConfigError::RemovedKey { path, line, key });
        }
        if matches!(value, DeValue::Table(_)) {
            return layers.add_file_error(ConfigError::UnknownKey { path, line, key, meant: None });
        }
        let known: Vec<String> = SETTINGS.iter().map(Setting::key).collect();
        let equivalent = etcd_equivalent(&key.replace('_', "-")).and_then(Setting::by_flag);
        let name = equivalent.map_or_else(|| key.to_lowercase(), Setting::key);
        let meant = nearest(known.iter().map(String::as_str), &name);
        let setting = meant.and_then(Setting::by_key);
        let meant = meant.map(str::to_owned);
        layers.add_key_error(setting, ConfigError::UnknownKey { path, line, key, meant });
    }

    /// Validates each entry of `[peers]` separately, so that each error has its own line number.
    /// Returns whether all entries are valid.
    fn validate_peers(
        &self,
        setting: &'static Setting,
        table: &DeTable<'_>,
        layers: &mut Layers,
    ) -> bool {
        let mut are_valid = true;
        let mut pairs: Vec<(&Spanned<_>, _)> = table.iter().collect();
        pairs.sort_by_key(|(id, _)| id.span().start);
        for (id, address) in pairs {
            let line = line_at(self.text, id.span().start);
            let (path, id) = (self.path.to_owned(), id.get_ref());
            if let Some(below) = Setting::by_key(id) {
                are_valid = false;
                let error = ConfigError::BelowPeers { path, line, key: below.key() };
                layers.add_key_error(Some(below), error);
                continue;
            }
            let DeValue::String(address) = address.get_ref() else { continue };
            let pair = format!("{id}={address}");
            if let Err(allowed) = setting.check(&pair) {
                are_valid = false;
                layers.reject_value(setting, &Origin::File { path, line }, &pair, allowed);
            }
        }
        are_valid
    }
}

/// Converts a TOML value to flag syntax. `{1 = "a", 2 = "b"}` becomes `1=a,2=b`.
fn as_text(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(match number.radix() {
            10 => number.as_str().to_owned(),
            radix => u64::from_str_radix(number.as_str(), radix).ok()?.to_string(),
        }),
        DeValue::Table(table) => {
            let pair = |(id, address): (&Spanned<_>, &Spanned<DeValue<'_>>)| {
                Some(format!("{}={}", id.get_ref(), address.get_ref().as_str()?))
            };
            let pairs: Option<Vec<String>> = table.iter().map(pair).collect();
            Some(pairs?.join(","))
        }
        DeValue::Boolean(switch) => Some(switch.to_string()),
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Array(_) => None,
    }
}

/// Formats a value of an unsupported type for an error message.
fn shown(value: &DeValue<'_>) -> String {
    match value {
        DeValue::Float(number) => number.to_string(),
        DeValue::Datetime(time) => time.to_string(),
        DeValue::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| shown(item.get_ref())).collect();
            format!("[{}]", items.join(", "))
        }
        DeValue::String(_) | DeValue::Integer(_) | DeValue::Boolean(_) | DeValue::Table(_) => {
            as_text(value).unwrap_or_else(|| "a table".to_owned())
        }
    }
}
