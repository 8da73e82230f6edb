//! Merges the layers of a configuration and collects all of its errors.

use std::collections::{BTreeMap, BTreeSet};

use super::NodeConfig;
use super::error::{ConfigError, ConfigErrors};
use super::origin::Origin;
use super::settings::{Draft, Setting};

/// A value that the operator set explicitly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExplicitValue {
    /// Where the value was set.
    pub origin: Origin,
    /// The value, written as on the command line.
    pub value: String,
}

/// A configuration and the origins of its values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loaded {
    /// The effective configuration.
    pub config: NodeConfig,
    /// The explicitly set values, by flag name. All other settings have their defaults.
    pub given: BTreeMap<&'static str, ExplicitValue>,
}

/// Accumulates the settings and errors from the configuration file, the environment and the flags.
/// Each of these layers overrides the previous one.
#[derive(Default)]
pub(super) struct Layers {
    draft: Draft,
    given: BTreeMap<&'static str, ExplicitValue>,
    errors: Vec<ConfigError>,
    /// Settings that had an invalid value or a misspelled key. Conflicts that involve them are not
    /// reported, because their intended values are unknown.
    unresolved: BTreeSet<&'static str>,
    /// Whether part of the configuration file could not be read. That part may have contained any
    /// setting.
    is_partial: bool,
}

impl Layers {
    /// Parses and stores the value of a setting, overriding any value from a source with lower
    /// precedence. Records an error if the value is invalid.
    pub(super) fn set(&mut self, setting: &'static Setting, origin: Origin, value: &str) {
        match setting.set_in(&mut self.draft, value) {
            Ok(()) => {
                let given = ExplicitValue { origin, value: value.to_owned() };
                self.given.insert(setting.flag, given);
            }
            Err(allowed) => self.reject_value(setting, &origin, value, allowed),
        }
    }

    /// Records an invalid value for `setting`.
    pub(super) fn reject_value(
        &mut self,
        setting: &'static Setting,
        origin: &Origin,
        value: &str,
        allowed: String,
    ) {
        self.unresolved.insert(setting.flag);
        let (origin, value) = (origin.describe(setting), setting.displayed(value));
        self.errors.push(ConfigError::Value { origin, value, allowed });
    }

    /// Records an error about a key in the configuration file. `setting` is the setting that the
    /// operator probably meant.
    pub(super) fn add_key_error(&mut self, setting: Option<&'static Setting>, error: ConfigError) {
        self.unresolved.extend(setting.map(|setting| setting.flag));
        self.errors.push(error);
    }

    /// Records a read or syntax error in the configuration file. The unreadable part may have
    /// contained any setting.
    pub(super) fn add_file_error(&mut self, error: ConfigError) {
        self.is_partial = true;
        self.errors.push(error);
    }

    /// Validates the configuration that was merged from the file, the environment and the flags.
    ///
    /// A conflict between settings is reported only if the values involved are known. It is
    /// suppressed if one of the settings was invalid or misspelled, or if part of the file was
    /// unreadable.
    pub(super) fn finish(mut self) -> Result<Loaded, ConfigErrors> {
        let mut conflicts = Vec::new();
        let config = self.draft.finish(&mut conflicts);
        conflicts.extend(config.conflicts());
        for conflict in conflicts {
            let about = mentioned_settings(&conflict);
            if !self.is_partial && about.iter().all(|it| !self.unresolved.contains(it.flag)) {
                let origins = origins(&about, &self.given);
                self.errors.push(ConfigError::Conflict(conflict + &origins));
            }
        }
        if !self.errors.is_empty() {
            return Err(ConfigErrors(self.errors));
        }
        Ok(Loaded { config, given: self.given })
    }
}

/// The settings that a conflict message mentions. Messages always refer to settings by flag.
fn mentioned_settings(message: &str) -> Vec<&'static Setting> {
    let value_text = message.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    let mut settings: Vec<&'static Setting> = Vec::new();
    for setting in value_text.filter_map(|word| Setting::by_flag(word.strip_prefix("--")?)) {
        if settings.iter().all(|known| known.flag != setting.flag) {
            settings.push(setting);
        }
    }
    settings
}

/// Formats the origins of `settings` as a parenthesized list, to append to a conflict message.
/// Settings from flags are omitted, because the message already names the flags.
fn origins(settings: &[&'static Setting], given: &BTreeMap<&'static str, ExplicitValue>) -> String {
    let location = |setting: &&'static Setting| {
        let origin = &given.get(setting.flag)?.origin;
        (*origin != Origin::Flag).then(|| origin.describe(setting))
    };
    let origins: Vec<String> = settings.iter().filter_map(location).collect();
    if origins.is_empty() { String::new() } else { format!(" ({})", origins.join("; ")) }
}
