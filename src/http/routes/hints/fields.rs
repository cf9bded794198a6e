//! Looks for an indexed field in a sample of values, also where its JSON Pointer was probably meant to lead.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use starling_node::operation::ListAnswer;
use starling_protocol::causality::{Value, Version};

/// Longer values are not searched, because parsing them needs several times their size.
const MAX_VALUE_BYTES: usize = 256 << 10;

/// How many elements of an array are searched for a field inside them.
const MAX_ELEMENTS: usize = 8;

/// A page with values.
pub(super) struct Sample(pub(super) ListAnswer);

impl Sample {
    pub(super) fn is_empty(&self) -> bool {
        self.0.keys.is_empty()
    }

    fn values(&self) -> impl Iterator<Item = &Value> {
        self.0.keys.iter().flat_map(|key| key.shown.versions()).filter_map(Version::value)
    }

    fn searched(&self) -> impl Iterator<Item = &str> {
        self.values().filter(|value| value.body.len() <= MAX_VALUE_BYTES).filter_map(json_of)
    }

    pub(super) fn has_field(&self, pointer: &str) -> bool {
        self.searched().any(|json| field_at(json, pointer).is_some())
    }

    /// The strings in a field of the values. An array gives its elements.
    pub(super) fn strings_at(&self, pointer: &str) -> impl Iterator<Item = String> {
        let fields = self.searched().filter_map(move |json| field_at(json, pointer));
        let scalars = fields.flat_map(|field| elements(field).unwrap_or_else(|| vec![field]));
        scalars.filter_map(|json| serde_json::from_str(json).ok())
    }

    /// Says why the first field of an index gives no terms, and what to do. `None` if no mistake is visible.
    pub(super) fn mistake_in(&self, pointer: &str) -> Option<String> {
        if !self.is_empty() && self.values().all(|value| json_of(value).is_none()) {
            return Some(match self.values().any(|value| value.content_encoding.is_some()) {
                true => "sampled values have a Content-Encoding. Store them as plain JSON".into(),
                false => "sampled values are not JSON. Store them as JSON".into(),
            });
        }
        mistake_in(&Vec::from_iter(self.searched()), pointer)
    }
}

fn json_of(value: &Value) -> Option<&str> {
    let text =
        std::str::from_utf8(&value.body).ok().filter(|_| value.content_encoding.is_none())?;
    serde_json::from_str(text.trim_start_matches('\u{feff}')).ok().map(RawValue::get)
}

fn mistake_in(values: &[&str], pointer: &str) -> Option<String> {
    let fields = Vec::from_iter(values.iter().filter_map(|json| field_at(json, pointer)));
    if !fields.is_empty() {
        let is_nested = |field: &&str| {
            let first = elements(field).map_or(Some(*field), |all| all.first().copied());
            first.is_some_and(|json| json.starts_with(['{', '[']))
        };
        return fields.iter().all(is_nested).then(|| {
            format!(
                "{pointer} holds objects or nested arrays, which are not indexed. Declare a field inside them"
            )
        });
    }
    let exact = Vec::from_iter(steps(pointer));
    let parts = exact.iter().flat_map(|step| step.split(['.', '[', ']']));
    let split = Vec::from_iter(parts.filter(|it| !["", "$", "*"].contains(it)).map(String::from));
    let search = |steps: &[String]| values.iter().find_map(|json| search(json, steps));
    let Meant { pointer: meant, is_in_array } = search(&exact).or_else(|| search(&split))?;
    Some(if is_in_array {
        format!(
            "{pointer} names a field inside an array, and a pointer reaches only one element, such as {meant}. To \
             index all elements, store that field's values in an array of their own"
        )
    } else if meant.to_lowercase() == pointer.to_lowercase() {
        format!(
            "sampled values have {meant}, and letter case matters. Declare the index with {meant}"
        )
    } else {
        format!(
            "a JSON Pointer has slashes between its names, not dots or brackets. Declare the index with {meant}"
        )
    })
}

/// The field that a pointer was probably meant to name.
struct Meant {
    pointer: String,
    /// The declared pointer lacks the number of an element.
    is_in_array: bool,
}

/// Follows `steps` in any letter case, and also into the objects of an array.
fn search(json: &str, steps: &[String]) -> Option<Meant> {
    let Some((step, rest)) = steps.split_first() else {
        return Some(Meant { pointer: String::new(), is_in_array: false });
    };
    let below = |name: &str, meant: Meant| Meant {
        pointer: format!("/{}{}", name.replace('~', "~0").replace('/', "~1"), meant.pointer),
        ..meant
    };
    let Some(elements) = elements(json) else {
        let step = step.to_lowercase();
        let mut similar =
            members(json)?.into_iter().filter(|(name, _)| name.to_lowercase() == step);
        return similar.find_map(|(name, child)| Some(below(&name, search(child.get(), rest)?)));
    };
    if let Ok(at) = step.parse::<usize>() {
        return Some(below(&at.to_string(), search(elements.get(at)?, rest)?));
    }
    let first = elements.into_iter().take(MAX_ELEMENTS).enumerate();
    first.filter(|(_, json)| json.starts_with('{')).find_map(|(at, json)| {
        Some(below(&at.to_string(), Meant { is_in_array: true, ..search(json, steps)? }))
    })
}

fn field_at<'j>(json: &'j str, pointer: &str) -> Option<&'j str> {
    steps(pointer).try_fold(json, |json, step| match elements(json) {
        Some(elements) => elements.get(step.parse::<usize>().ok()?).copied(),
        None => members(json)?.remove(&step).map(RawValue::get),
    })
}

fn steps(pointer: &str) -> impl Iterator<Item = String> {
    pointer.split('/').skip(1).map(|step| step.replace("~1", "/").replace("~0", "~"))
}

fn members(json: &str) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(json).ok()
}

pub(super) fn elements(json: &str) -> Option<Vec<&str>> {
    let elements: Vec<&RawValue> = serde_json::from_str(json).ok()?;
    Some(elements.into_iter().map(RawValue::get).collect())
}

#[cfg(test)]
mod tests {
    use super::mistake_in;

    #[test]
    fn a_mistake_names_the_pointer_that_was_meant() {
        let value = r#"{"phones": [1, {"number": "5"}], "login": {"name": "a"}, "MAIL": "m", "A.b/c": 1, "tags": [{}]}"#;
        for (pointer, expected) in [
            ("/mail", "case matters. Declare the index with /MAIL"),
            ("/a.b~1c", "case matters. Declare the index with /A.b~1c"),
            ("/login.name", "not dots or brackets. Declare the index with /login/name"),
            ("/$.Login.name", "not dots or brackets. Declare the index with /login/name"),
            ("/phones[1].number", "not dots or brackets. Declare the index with /phones/1/number"),
            ("/phones/number", "only one element, such as /phones/1/number"),
            ("/phones/*/number", "only one element, such as /phones/1/number"),
            ("/login", "holds objects"),
            ("/tags", "holds objects"),
        ] {
            let mistake = mistake_in(&["{}", value], pointer).expect(pointer);
            assert!(mistake.contains(expected), "{pointer}: {mistake}");
        }
    }

    #[test]
    fn a_field_that_is_missing_or_empty_is_no_mistake() {
        for values in [
            [r#"{"done": 1}"#, "7"],
            [r#"{"due": null}"#, r#"{"Due": 1}"#],
            [r#"{"due": []}"#, r#"{"due": {}}"#],
            [r#"{"history": {"due": 1}}"#, "[]"],
        ] {
            assert_eq!(mistake_in(&values, "/due"), None, "{values:?}");
        }
    }
}
