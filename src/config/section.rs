//! Reads one table of settings. Values are removed by name, and the leftovers are reported as unknown.

use std::collections::BTreeMap;

use super::environment::KEYS;
use super::error::{Origin, Problem, SettingError, nearest};
use super::value::{FromValue, Sourced, Table, Value};

/// The errors and origins collected from all sections.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) errors: Vec<SettingError>,
    /// Where each setting was given, by dotted key.
    pub(super) origins: BTreeMap<String, Origin>,
}

impl Findings {
    /// Where a setting was given.
    pub(super) fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Whether a setting was given and was read without error.
    pub(super) fn is_given(&self, key: &str) -> bool {
        self.origins.contains_key(key) && !self.errors.iter().any(|error| error.key == key)
    }

    /// Reports a setting that conflicts with another one.
    pub(super) fn clash(&mut self, key: &str, message: String) {
        let origin = self.origin(key);
        let key = key.to_owned();
        self.errors.push(SettingError { origin, key, problem: Problem::Clash(message) });
    }
}

/// One table that is being read.
pub(super) struct Section<'f> {
    path: String,
    origin: Origin,
    entries: Table,
    known: Vec<&'static str>,
    findings: &'f mut Findings,
}

impl<'f> Section<'f> {
    pub(super) fn new(path: String, origin: Origin, entries: Table, f: &'f mut Findings) -> Self {
        Self { path, origin, entries, known: Vec::new(), findings: f }
    }

    /// Removes and parses a value. Returns `None` if it is absent or invalid, and reports an invalid one.
    pub(super) fn take<T: FromValue>(&mut self, name: &'static str) -> Option<T> {
        let Sourced { value, origin } = self.take_raw(name)?;
        let read = T::from_value(&value);
        if read.is_none() {
            let found = if T::IS_SECRET { "the value".into() } else { value.to_string() };
            let problem = Problem::Value { found, expected: T::EXPECTED.into() };
            self.report(name, origin, problem);
        }
        read
    }

    /// Like [`Section::take`], with a default for a value that is absent or wrong.
    pub(super) fn take_or<T: FromValue>(&mut self, name: &'static str, default: T) -> T {
        self.take(name).unwrap_or(default)
    }

    /// Takes a value that must be there.
    pub(super) fn take_required<T: FromValue>(&mut self, name: &'static str) -> Option<T> {
        if !self.entries.contains_key(name) {
            let origin = self.origin.clone();
            self.report(name, origin, Problem::Missing(T::EXPECTED));
        }
        self.take(name)
    }

    /// Takes one value, or a list of values. Invalid values are reported and left out. A value may have commas, so a
    /// variable writes the list as a file does.
    pub(super) fn take_some<Item: FromValue>(&mut self, name: &'static str) -> Vec<Item> {
        if let Some(Sourced { value, origin }) = self.entries.get_mut(name)
            && let Value::Word(word) = value
            && word.starts_with('[')
            && word.trim_end().ends_with(']')
        {
            *value = list_in(word, origin);
        }
        if !matches!(self.entries.get(name), Some(Sourced { value: Value::List(_), .. })) {
            return self.take(name).into_iter().collect();
        }
        let mut items = Vec::new();
        for (key, Sourced { value, origin }) in self.take_list(name, Item::EXPECTED) {
            match Item::from_value(&value) {
                Some(item) => items.push(item),
                None => {
                    let found =
                        if Item::IS_SECRET { "the value".into() } else { value.to_string() };
                    let problem = Problem::Value { found, expected: Item::EXPECTED.into() };
                    self.report_at(key, origin, problem);
                }
            }
        }
        items
    }

    /// Removes a list setting, and returns each item with its dotted key. Text from an environment variable or a flag
    /// is split at commas.
    pub(super) fn take_list(
        &mut self,
        name: &'static str,
        expected: &str,
    ) -> Vec<(String, Sourced)> {
        let Some(Sourced { value, origin }) = self.take_raw(name) else {
            return Vec::new();
        };
        let items = match value {
            Value::List(items) => items,
            Value::Word(word) => split(&word, &origin),
            other => {
                let problem =
                    Problem::Value { found: other.to_string(), expected: expected.to_owned() };
                self.report(name, origin, problem);
                return Vec::new();
            }
        };
        let key = |index| format!("{}[{index}]", self.key_of(name));
        items.into_iter().enumerate().map(|(index, item)| (key(index), item)).collect()
    }

    /// Takes an inner table out; an absent one reads as empty.
    pub(super) fn take_section(&mut self, name: &'static str) -> Section<'_> {
        let path = self.key_of(name);
        let sourced = self.take_raw(name);
        let given = sourced.unwrap_or_else(|| Sourced {
            value: Value::Table(Table::new()),
            origin: self.origin.clone(),
        });
        self.section_of(path, given)
    }

    /// Opens a table value as a section. Any other type of value is reported, and gives an empty section.
    pub(super) fn section_of(
        &mut self,
        path: String,
        Sourced { value, origin }: Sourced,
    ) -> Section<'_> {
        let entries = match value {
            Value::Table(entries) => entries,
            other => {
                let expected = "must be a table".to_owned();
                let problem = Problem::Value { found: other.to_string(), expected };
                let error = SettingError { origin: origin.clone(), key: path.clone(), problem };
                self.findings.errors.push(error);
                Table::new()
            }
        };
        Section::new(path, origin, entries, self.findings)
    }

    /// Takes all entries, whatever their names.
    pub(super) fn take_all(&mut self) -> Table {
        std::mem::take(&mut self.entries)
    }

    /// Reports a problem with something in this section.
    pub(super) fn report_at(&mut self, key: String, origin: Origin, problem: Problem) {
        self.findings.errors.push(SettingError { origin, key, problem });
    }

    /// Reports the remaining entries as unknown settings. Call this last.
    pub(super) fn finish(mut self) {
        for (name, Sourced { origin, value }) in self.take_all() {
            if let Some(advice) = self.repeated_head(&name, &value) {
                self.report(&name, origin, Problem::Clash(advice));
                continue;
            }
            let here = nearest(&name, &self.known).map(|near| self.key_of(&near));
            // The key may belong to another section. That mistake is easy in TOML, which puts every key below a table
            // header into that table.
            let elsewhere = || keys_in(&name, &value).find(|key| KEYS.contains(&&**key));
            let nearest = here.or_else(elsewhere).or_else(|| nearest(&self.key_of(&name), &KEYS));
            self.report(&name, origin, Problem::Unknown { nearest });
        }
    }

    /// Advises on a line such as `tls.plain = true` below `[tls]`, which TOML reads as `tls.tls.plain`.
    fn repeated_head(&self, name: &str, value: &Value) -> Option<String> {
        let key = keys_in(name, value).find(|key| name == self.path && KEYS.contains(&&**key))?;
        let (_, short) = key.split_once('.')?;
        Some(format!("there is no such setting; below `[{name}]`, write `{key}` as `{short}`"))
    }

    fn take_raw(&mut self, name: &'static str) -> Option<Sourced> {
        self.known.push(name);
        let sourced = self.entries.remove(name)?;
        self.findings.origins.insert(self.key_of(name), sourced.origin.clone());
        Some(sourced)
    }

    fn report(&mut self, name: &str, origin: Origin, problem: Problem) {
        self.report_at(self.key_of(name), origin, problem);
    }

    fn key_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.into() } else { format!("{}.{name}", self.path) }
    }
}

/// The dotted keys of an entry.
fn keys_in<'a>(name: &'a str, value: &'a Value) -> Box<dyn Iterator<Item = String> + 'a> {
    match value {
        Value::Table(entries) => Box::new(entries.keys().map(move |key| format!("{name}.{key}"))),
        _ => Box::new(std::iter::once(name.to_owned())),
    }
}

fn split(word: &str, origin: &Origin) -> Vec<Sourced> {
    let parts = word.split(',').map(str::trim).filter(|part| !part.is_empty());
    let sourced = |part: &str| Sourced { value: Value::Word(part.into()), origin: origin.clone() };
    parts.map(sourced).collect()
}

/// Reads a TOML list of texts. A list that has lost its quotes to a shell must not pass as one text.
fn list_in(word: &str, origin: &Origin) -> Value {
    let parsed = toml::de::ValueDeserializer::parse(word.trim_end());
    let Ok(texts) = parsed.and_then(<Vec<String> as serde::Deserialize>::deserialize) else {
        return Value::Other("a list without quotes".into());
    };
    let sourced = |text| Sourced { value: Value::Text(text), origin: origin.clone() };
    Value::List(texts.into_iter().map(sourced).collect())
}
