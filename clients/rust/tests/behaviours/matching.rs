//! Compares actual values with a behaviour's expectations.

use std::collections::BTreeMap;

use serde_json::Value;

/// The values bound to a behaviour's placeholders, such as `"$once"`.
#[derive(Debug, Default)]
pub(crate) struct Names(BTreeMap<String, Value>);

impl Names {
    /// Returns an error that says where the two values differ.
    pub(crate) fn compare(
        &mut self,
        expected: &Value,
        actual: &Value,
        at: &str,
    ) -> Result<(), String> {
        let differs = || Err(format!("{at} is {actual}, not {expected}"));
        match (expected, actual) {
            (Value::String(text), _) if text == "*" || text.starts_with('$') => {
                if actual.is_null() { differs() } else { self.compare_name(text, actual, at) }
            }
            (Value::Object(expected), Value::Object(actual)) => {
                expected.iter().try_for_each(|(name, part)| {
                    let found = actual.get(name).unwrap_or(&Value::Null);
                    self.compare(part, found, &format!("{at}.{name}"))
                })
            }
            (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
                let mut pairs = one.iter().zip(other).enumerate();
                pairs.try_for_each(|(index, (one, other))| {
                    self.compare(one, other, &format!("{at}[{index}]"))
                })
            }
            _ if expected == actual => Ok(()),
            _ => differs(),
        }
    }

    fn compare_name(&mut self, name: &str, actual: &Value, at: &str) -> Result<(), String> {
        if name == "*" {
            return Ok(());
        }
        match self.0.get(name) {
            Some(value) if value == actual => Ok(()),
            Some(value) => Err(format!("{at} is {actual}, not {name} ({value})")),
            None if self.0.values().any(|value| value == actual) => {
                Err(format!("{at} is {actual}, which has another name than {name}"))
            }
            None => {
                self.0.insert(name.into(), actual.clone());
                Ok(())
            }
        }
    }
}
