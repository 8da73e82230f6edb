//! What the places of a configuration come to, and everything that is wrong with it.

use std::collections::{BTreeMap, BTreeSet};

use super::NodeConfig;
use super::error::{ConfigError, Mistakes};
use super::origin::Origin;
use super::settings::{Draft, Setting};

/// A value as it was given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Given {
    /// Where.
    pub origin: Origin,
    /// The words.
    pub value: String,
}

/// A configuration, and where its values come from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loaded {
    /// What a node is told.
    pub config: NodeConfig,
    /// The settings that were given, by their flag; all others are defaults.
    pub given: BTreeMap<&'static str, Given>,
}

/// The places read so far, the weakest first.
#[derive(Default)]
pub(super) struct Layers {
    draft: Draft,
    given: BTreeMap<&'static str, Given>,
    mistakes: Vec<ConfigError>,
    /// Settings of which nobody can tell what they were meant to be.
    unclear: BTreeSet<&'static str>,
    /// A part of a file could not be read: any setting may have stood there.
    is_partial: bool,
}

impl Layers {
    /// Takes a value over what weaker places say.
    pub(super) fn take(&mut self, setting: &'static Setting, origin: Origin, value: &str) {
        match setting.set_in(&mut self.draft, value) {
            Ok(()) => {
                let given = Given { origin, value: value.to_owned() };
                self.given.insert(setting.flag, given);
            }
            Err(allowed) => self.refuse(setting, &origin, value, allowed),
        }
    }

    /// Notes a value that its setting does not take.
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

    /// Notes something that was meant for this setting.
    pub(super) fn misplaced(&mut self, setting: Option<&'static Setting>, mistake: ConfigError) {
        self.unclear.extend(setting.map(|setting| setting.flag));
        self.mistakes.push(mistake);
    }

    /// Notes something that may have been meant for any setting.
    pub(super) fn lose(&mut self, mistake: ConfigError) {
        self.is_partial = true;
        self.mistakes.push(mistake);
    }

    /// The configuration, checked as a whole.
    ///
    /// Conflicts are told as far as they are certain: a setting that was misspelt conflicts with nothing yet.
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

/// The settings that a message speaks of. It calls them by their flags, wherever they were given.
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

/// Where those of them stand that were given by something else than their flag.
fn places(settings: &[&'static Setting], given: &BTreeMap<&'static str, Given>) -> String {
    let place = |setting: &&'static Setting| {
        let origin = &given.get(setting.flag)?.origin;
        (*origin != Origin::Flag).then(|| origin.named(setting))
    };
    let places: Vec<String> = settings.iter().filter_map(place).collect();
    if places.is_empty() { String::new() } else { format!(" ({})", places.join("; ")) }
}
