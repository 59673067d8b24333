//! Finds settings that have no effect, because a flag or an environment variable overrides them.
//!
//! Operators edit files, and do not see the command line and the environment of the agent there. So each such setting
//! gets a warning. Files that override other files, and everything that overrides a default, need none.

use std::collections::BTreeMap;

use super::{
    keys::KeySupport,
    settings::{Setting, SettingValue},
};

/// Where a setting comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The servers (`auto_config`).
    Servers,
    File,
    /// The data directory of the image: it overrides files, but is only a default for the command line.
    Image,
    /// A flag or a variable, which cannot change while the agent runs.
    Process,
}

/// A setting without effect. Neither `Debug` nor `Display` shows its value.
#[derive(Clone, PartialEq, derive_more::Debug, derive_more::Display)]
#[debug("{key}")]
#[display(
    "{location}: {key} has no effect, because {overridden_by} overrides it. Set it in only one place; a change \
     of flags or variables needs a restart"
)]
pub struct OverriddenSetting {
    pub key: &'static str,
    value: SettingValue,
    location: String,
    overridden_by: String,
}

/// Sees all settings in the order in which they are merged.
#[derive(Default)]
pub(super) struct OverrideFinder {
    /// The settings that are in effect so far, by path and, in maps, by the name of the entry.
    current: BTreeMap<(&'static str, String), (SettingValue, String)>,
    pub(super) found: Vec<OverriddenSetting>,
}

impl OverriddenSetting {
    /// Returns whether both try to set the same value. Its line in the file can differ.
    pub(super) fn is_same_setting(&self, other: &Self) -> bool {
        self.key == other.key && self.value == other.value
    }
}

impl OverrideFinder {
    pub(super) fn add(&mut self, setting: &Setting, origin: Origin) {
        if origin == Origin::Servers || matches!(setting.key.support, KeySupport::Ignored(_)) {
            return;
        }
        match &setting.value {
            // These are concatenated.
            SettingValue::TextList(_) | SettingValue::Raw(_) => {}
            SettingValue::TextMap(entries) => {
                for (name, value) in entries {
                    self.replace(setting, name, SettingValue::Text(value.clone()), origin);
                }
            }
            value => self.replace(setting, "", value.clone(), origin),
        }
    }

    fn replace(&mut self, setting: &Setting, entry: &str, new: SettingValue, origin: Origin) {
        let key = setting.key.path;
        let slot = (key, entry.to_owned());
        if let Some((value, location)) = self.current.remove(&slot)
            && origin != Origin::File
            && value != new
            && value != SettingValue::Text(String::new())
            && location != setting.location
        {
            let overridden_by = setting.location.clone();
            self.found.push(OverriddenSetting { key, value, location, overridden_by });
        }
        if origin != Origin::Image {
            self.current.insert(slot, (new, setting.location.clone()));
        }
    }
}
