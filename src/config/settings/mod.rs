//! The settings that `CONFIG SET` changes, and the section `[settings]`, which gives them the values that they have until then.

mod form;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use table::Setting;

use self::form::Form;
use self::table::TABLE;
use super::Config;
use super::check::{Wrong, bad};

/// The value of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingValue {
    pub number: u64,
    /// Only if the number doesn't tell it.
    pub text: Option<Arc<str>>,
}

impl From<u64> for SettingValue {
    fn from(number: u64) -> SettingValue {
        SettingValue { number, text: None }
    }
}

impl Setting {
    /// The setting with this name, in any case.
    #[must_use]
    pub fn named(name: &[u8]) -> Option<Setting> {
        let is = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
        let mut all = Setting::ALL.iter().copied();
        all.find(|setting| setting.names().iter().any(is))
    }

    /// Its names in `CONFIG`, the current one first.
    #[must_use]
    pub fn names(self) -> &'static [&'static str] {
        TABLE[self as usize].0
    }

    /// Its current name. Empty if `CONFIG` doesn't have it.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.names().first().copied().unwrap_or_default()
    }

    /// False for settings that tune what only Redis has.
    #[must_use]
    pub fn has_effect(self) -> bool {
        !(Setting::ActiveDefragCycleMax..=Setting::ZsetMaxListpackValue).contains(&self)
    }

    #[must_use]
    pub fn default_value(self) -> u64 {
        TABLE[self as usize].2.cast_unsigned()
    }

    /// A value as it is stored, and as users write it.
    #[must_use]
    pub fn show(self, value: &SettingValue) -> String {
        let text = value.text.as_deref();
        text.map_or_else(|| TABLE[self as usize].1.show(value.number), String::from)
    }

    /// The reply of `CONFIG GET`. Unlike [`Setting::show`], it may leave out a part of the value.
    #[must_use]
    pub fn show_as_redis(self, value: &SettingValue) -> String {
        let text = value.text.as_deref();
        text.map_or_else(
            || TABLE[self as usize].1.show_as_redis(value.number),
            String::from,
        )
    }

    /// Parses a value as `CONFIG SET` takes it.
    ///
    /// # Errors
    /// Redis's text for a value that doesn't fit.
    pub fn read(self, text: &str) -> Result<SettingValue, String> {
        let form = TABLE[self as usize].1;
        let number = form.read(text)?;
        let text = (matches!(form, Form::Patterns | Form::Protection) && number > 0).then(|| text.into());
        Ok(SettingValue { number, text })
    }
}

/// Values of settings. The keys are the names that `CONFIG SET` has, with underscores for hyphens.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SettingsSection(BTreeMap<String, Value>);

impl SettingsSection {
    /// # Errors
    /// The first key that is unknown, or whose value doesn't fit.
    pub(super) fn check(&self) -> Result<(), Wrong> {
        self.0.iter().try_for_each(|(key, value)| check_key(key, value))
    }
}

/// All keys of the section.
pub(super) fn keys() -> impl Iterator<Item = String> {
    let key = |setting: &Setting| {
        let key = setting.name().replace('-', "_");
        let is_here = parse(&key, &setting.show(&setting.default_value().into()).into()).is_ok();
        is_here.then_some(key)
    };
    Setting::ALL.iter().filter_map(key)
}

pub(super) fn check_key(key: &str, value: &Value) -> Result<(), Wrong> {
    parse(key, value)
        .map(drop)
        .or_else(|why| bad(format!("settings.{key}"), why))
}

fn parse(key: &str, value: &Value) -> Result<(Setting, SettingValue), String> {
    let setting = Setting::named(key.replace('_', "-").as_bytes());
    let setting = setting.ok_or("not a setting that CONFIG SET can change: see docs/settings.md")?;
    let right = setting.name().replace('-', "_");
    if matches!(setting, Setting::MaxMemory | Setting::MaxMemoryPolicy) {
        return Err(format!("set `{right}` under [limits]"));
    }
    if setting == Setting::Reads {
        return Err(format!("set `{right}` under [cluster]"));
    }
    if key != right {
        return Err(format!("write it as `{right}`"));
    }
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Bool(is_on) => if *is_on { "yes" } else { "no" }.into(),
        Value::Array(_) if matches!(setting, Setting::RedeliverPops | Setting::NeverEvict) => {
            return Err("write the patterns in one string, with spaces between them".into());
        }
        Value::Array(_) if setting == Setting::LeaderZones => {
            return Err("write the zones in one string, with spaces between them".into());
        }
        other => other.to_string(),
    };
    let read = setting.read(&text).map_err(|why| format!("{value}: {why}"))?;
    Ok((setting, read))
}

impl Config {
    /// The settings to which the file gives a value.
    #[must_use]
    pub fn setting_values(&self) -> BTreeMap<Setting, SettingValue> {
        let elsewhere = [
            (Setting::MaxMemory, self.limits.maxmemory),
            (Setting::MaxMemoryPolicy, self.limits.maxmemory_policy as u64),
            (Setting::Reads, self.cluster.reads as u64),
        ];
        let elsewhere = elsewhere
            .into_iter()
            .filter(|(setting, value)| *value != setting.default_value())
            .map(|(setting, value)| (setting, value.into()));
        // Files are checked when they are read. But a node of a later release may have told this one of settings that it doesn't know.
        let known = self
            .settings
            .0
            .iter()
            .filter_map(|(key, value)| parse(key, value).ok());
        elsewhere.chain(known).collect()
    }

    /// The values that this node's own file gives to settings, as they are stored. What a node inherits is left out: it follows whichever
    /// bootstrap node runs, so a difference is no edit.
    #[must_use]
    pub fn own_settings(&self) -> BTreeMap<String, String> {
        let mut values = self.setting_values();
        // These have a value even if the file names none.
        for setting in [Setting::MaxMemory, Setting::MaxMemoryPolicy, Setting::Reads] {
            values.entry(setting).or_insert(setting.default_value().into());
        }
        if let Some(own) = self.own_changes() {
            values.retain(|setting, _| own.has(&setting.name().replace('-', "_")));
        }
        let shown = |(setting, value): (Setting, SettingValue)| (setting.name().into(), setting.show(&value));
        values.into_iter().map(shown).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_has_names_of_its_own_and_a_config_key() {
        for &setting in Setting::ALL.iter().filter(|setting| !setting.names().is_empty()) {
            for name in setting.names() {
                assert_eq!(Setting::named(name.as_bytes()), Some(setting));
            }
            let (key, default) = (setting.name().replace('-', "_"), setting.default_value());
            let parsed = parse(&key, &setting.show(&default.into()).into());
            match setting {
                Setting::MaxMemory | Setting::MaxMemoryPolicy => {
                    assert_eq!(parsed, Err(format!("set `{key}` under [limits]")));
                }
                Setting::Reads => assert_eq!(parsed, Err("set `reads` under [cluster]".into())),
                _ => assert_eq!(parsed, Ok((setting, default.into()))),
            }
        }
    }
}
