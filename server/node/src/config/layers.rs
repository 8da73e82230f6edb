//! Merges the layers of a configuration and collects all of its errors.

use std::collections::{BTreeMap, BTreeSet};

use super::NodeConfig;
use super::error::{ConfigError, Mistakes};
use super::origin::Origin;
use super::settings::{Draft, Setting};

/// A value that the operator set explicitly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Given {
    /// Where the value was set.
    pub origin: Origin,
    /// The value in flag syntax.
    pub value: String,
}

/// A configuration and the origins of its values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loaded {
    /// The effective configuration.
    pub config: NodeConfig,
    /// The explicitly set values, by flag name. All other settings have their defaults.
    pub given: BTreeMap<&'static str, Given>,
}

/// The result of merging the layers read so far, in increasing precedence.
#[derive(Default)]
pub(super) struct Layers {
    draft: Draft,
    given: BTreeMap<&'static str, Given>,
    mistakes: Vec<ConfigError>,
    /// Settings whose intended value is unknown because of an error.
    unclear: BTreeSet<&'static str>,
    /// Whether part of the file could not be read. That part may have contained any setting.
    is_partial: bool,
}

impl Layers {
    /// Sets a value, overriding earlier layers.
    pub(super) fn take(&mut self, setting: &'static Setting, origin: Origin, value: &str) {
        match setting.set_in(&mut self.draft, value) {
            Ok(()) => {
                let given = Given { origin, value: value.to_owned() };
                self.given.insert(setting.flag, given);
            }
            Err(allowed) => self.refuse(setting, &origin, value, allowed),
        }
    }

    /// Records an invalid value for `setting`.
    pub(super) fn refuse(
        &mut self,
        setting: &'static Setting,
        origin: &Origin,
        value: &str,
        allowed: String,
    ) {
        self.unclear.insert(setting.flag);
        let (origin, value) = (origin.named(setting), value.to_owned());
        self.mistakes.push(ConfigError::Value { origin, value, allowed });
    }

    /// Records an error in a key that was probably meant to be `setting`.
    pub(super) fn misplaced(&mut self, setting: Option<&'static Setting>, mistake: ConfigError) {
        self.unclear.extend(setting.map(|setting| setting.flag));
        self.mistakes.push(mistake);
    }

    /// Records an error that may have hidden any setting.
    pub(super) fn lose(&mut self, mistake: ConfigError) {
        self.is_partial = true;
        self.mistakes.push(mistake);
    }

    /// Validates the configuration as a whole.
    ///
    /// Only certain conflicts are reported. A conflict is suppressed if it involves a setting that
    /// was invalid or misspelled.
    pub(super) fn finish(mut self) -> Result<Loaded, Mistakes> {
        let mut conflicts = Vec::new();
        let config = self.draft.finish(&mut conflicts);
        conflicts.extend(config.conflicts());
        for conflict in conflicts {
            let about = mentioned(&conflict);
            if !self.is_partial && about.iter().all(|it| !self.unclear.contains(it.flag)) {
                let places = places(&about, &self.given);
                self.mistakes.push(ConfigError::Conflict(conflict + &places));
            }
        }
        if !self.mistakes.is_empty() {
            return Err(Mistakes(self.mistakes));
        }
        Ok(Loaded { config, given: self.given })
    }
}

/// The settings that a conflict message mentions. Messages always refer to settings by flag.
fn mentioned(message: &str) -> Vec<&'static Setting> {
    let words = message.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    let mut settings: Vec<&'static Setting> = Vec::new();
    for setting in words.filter_map(|word| Setting::by_flag(word.strip_prefix("--")?)) {
        if settings.iter().all(|known| known.flag != setting.flag) {
            settings.push(setting);
        }
    }
    settings
}

/// A parenthesized list of origins, for those of `settings` that were not set by a flag.
fn places(settings: &[&'static Setting], given: &BTreeMap<&'static str, Given>) -> String {
    let place = |setting: &&'static Setting| {
        let origin = &given.get(setting.flag)?.origin;
        (*origin != Origin::Flag).then(|| origin.named(setting))
    };
    let places: Vec<String> = settings.iter().filter_map(place).collect();
    if places.is_empty() { String::new() } else { format!(" ({})", places.join("; ")) }
}
