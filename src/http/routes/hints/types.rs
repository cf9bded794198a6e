//! Finds out whether a query would match if its numbers and booleans were strings, or the reverse.

use std::fmt;
use std::hash::Hash;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::Probes;
use super::fields::elements;
use starling_node::operation::QueryParts;
use starling_types::{IndexName, Order};

/// The most variants of a query that are tried. Four numbers have this many.
const MAX_VARIANTS: usize = 15;

/// The JSON bounds of the strings that begin like a number.
const NUMERIC_STRINGS: [&str; 2] = [r#""-""#, r#"":""#];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum JsonType {
    Null,
    Boolean,
    Number,
    String,
}

impl JsonType {
    fn of(json: &str) -> Self {
        match json.as_bytes().first() {
            Some(b'"') => Self::String,
            Some(b't' | b'f') => Self::Boolean,
            Some(b'-' | b'0'..=b'9') => Self::Number,
            _ => Self::Null,
        }
    }
}

impl fmt::Display for JsonType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Number => "number",
            Self::String => "string",
        })
    }
}

/// The conditions of a valid query. All except `prefix` are JSON scalars.
pub(super) struct Conditions<'a> {
    parts: &'a QueryParts,
    equal: Vec<&'a str>,
    bounds: [Option<&'a str>; 2],
}

/// A query with other types in some fields.
#[derive(Clone, Default)]
struct Variant {
    equal: Vec<String>,
    /// Replaces the bounds or the prefix.
    range: Option<OtherRange>,
    /// Each changed field's number, with its type in the query and in this variant.
    changes: Vec<(usize, JsonType, JsonType)>,
}

#[derive(Clone)]
enum OtherRange {
    /// The numbers between these bounds.
    Numbers([Option<String>; 2]),
    /// The strings whose digits lie between the query's bounds.
    Strings,
}

impl<'a> Conditions<'a> {
    pub(super) fn of(parts: &'a QueryParts) -> Option<Self> {
        let text = |part: &'a Option<Bytes>| Some(std::str::from_utf8(part.as_ref()?).ok()?.trim());
        let equal = text(&parts.equal).map_or(Some(Vec::new()), elements)?;
        Some(Self { parts, equal, bounds: [text(&parts.start), text(&parts.end)] })
    }

    fn bound(&self) -> Option<&'a str> {
        self.bounds[0].or(self.bounds[1])
    }

    pub(super) fn begins_with_null(&self) -> bool {
        self.equal.first().copied().or(self.bound()) == Some("null")
    }

    /// Identifies the kind of query, without its values.
    pub(super) fn shape(&self) -> impl Hash {
        let scalars = self.equal.iter().copied().chain(self.bound());
        let types = scalars.map(|json| (JsonType::of(json), in_other_types(json).is_empty()));
        (Vec::from_iter(types), self.equal.len(), self.other_range().is_some())
    }

    /// Describes the first variant that matches, as the rest of a sentence about the index.
    pub(super) async fn find_mismatch(
        &self,
        probes: &Probes<'_>,
        index: &IndexName,
        fields: &[String],
    ) -> Option<String> {
        for variant in self.variants() {
            if self.has_match(&variant, probes, index, fields).await? {
                return variant.describe(fields);
            }
        }
        None
    }

    /// The variants with the fewest changes.
    fn variants(&self) -> Vec<Variant> {
        let mut all = vec![Variant::default()];
        for (field, json) in self.equal.iter().enumerate() {
            let choices = [vec![(*json).to_owned()], in_other_types(json)].concat();
            let with = |variant: &Variant, choice: &String| {
                let mut variant = variant.clone();
                let types = [*json, choice].map(JsonType::of);
                variant.equal.push(choice.clone());
                variant
                    .changes
                    .extend((types[0] != types[1]).then_some((field, types[0], types[1])));
                variant
            };
            all = all.iter().flat_map(|it| choices.iter().map(|choice| with(it, choice))).collect();
        }
        if let Some(range) = self.other_range() {
            let change = match range {
                OtherRange::Numbers(_) => (self.equal.len(), JsonType::String, JsonType::Number),
                OtherRange::Strings => (self.equal.len(), JsonType::Number, JsonType::String),
            };
            for mut variant in all.clone() {
                variant.range = Some(range.clone());
                variant.changes.push(change);
                all.push(variant);
            }
        }
        all.sort_by_key(|variant| variant.changes.len());
        all.into_iter().skip(1).take(MAX_VARIANTS).collect()
    }

    fn other_range(&self) -> Option<OtherRange> {
        if let Some(prefix) = &self.parts.prefix {
            // The numbers that begin with these digits form many ranges. All of them lie beyond the prefix itself.
            let digits = std::str::from_utf8(prefix).ok().filter(|it| is_number(it))?;
            return Some(OtherRange::Numbers(match digits.starts_with('-') {
                true => [None, Some("0".into())],
                false => [Some(digits.into()), None],
            }));
        }
        if JsonType::of(self.bound()?) == JsonType::Number {
            return Some(OtherRange::Strings);
        }
        let number = |bound: Option<&str>| match bound {
            Some(json) => {
                serde_json::from_str(json).ok().filter(|it: &String| is_number(it)).map(Some)
            }
            None => Some(None),
        };
        Some(OtherRange::Numbers([number(self.bounds[0])?, number(self.bounds[1])?]))
    }

    /// `None` if a probe fails.
    async fn has_match(
        &self,
        variant: &Variant,
        probes: &Probes<'_>,
        index: &IndexName,
        fields: &[String],
    ) -> Option<bool> {
        let equal = Some(Bytes::from(format!("[{}]", variant.equal.join(","))));
        let between = |bounds: [Option<String>; 2]| {
            let [start, end] = bounds.map(|bound| bound.map(Bytes::from));
            QueryParts { equal: equal.clone(), start, end, prefix: None }
        };
        let parts = match &variant.range {
            None => QueryParts { equal: equal.clone(), ..self.parts.clone() },
            Some(OtherRange::Numbers(bounds)) => between(bounds.clone()),
            Some(OtherRange::Strings) => {
                // Strings don't sort like numbers. So read inwards from each bound, and compare the values.
                for (side, order) in [Order::Ascending, Order::Descending].into_iter().enumerate() {
                    let mut bounds = NUMERIC_STRINGS.map(String::from);
                    if let Some(number) = self.bounds[side] {
                        bounds[side] = format!("\"{number}\"");
                    }
                    let sample = probes.matches(index, &between(bounds.map(Some)), order).await?;
                    if sample.strings_at(fields.get(self.equal.len())?).any(|it| self.includes(&it))
                    {
                        return Some(true);
                    }
                }
                return Some(false);
            }
        };
        Some(!probes.first(index, &parts).await?.keys.is_empty())
    }

    /// Whether a text is a number between the bounds.
    fn includes(&self, text: &str) -> bool {
        let [start, end] = self.bounds.map(|bound| bound?.parse::<f64>().ok());
        let range = start.unwrap_or(f64::MIN)..end.unwrap_or(f64::MAX);
        text.parse().is_ok_and(|number: f64| range.contains(&number))
    }
}

impl Variant {
    fn describe(&self, fields: &[String]) -> Option<String> {
        let mut differences = Vec::new();
        for (field, queried, stored) in &self.changes {
            let field = fields.get(*field)?;
            differences.push(format!("a {stored} in {field} where the query has a {queried}"));
        }
        let advice = match (&self.range, self.changes.first()?.2) {
            (Some(OtherRange::Strings), _) => {
                "Store the field as a number, because strings don't sort like numbers"
            }
            (Some(OtherRange::Numbers(_)), _) => "Query with numbers in start and end",
            (None, JsonType::String) => {
                "Query for a string, in double quotes that the shell does not remove, or store the type of the query"
            }
            (None, _) => "Query for that type, without quotes, or store a string",
        };
        Some(format!("has {}. {advice}", differences.join(", and ")))
    }
}

/// The JSON scalars of other types that read like this one.
fn in_other_types(json: &str) -> Vec<String> {
    let quoted = |text: &str| format!("\"{text}\"");
    match JsonType::of(json) {
        JsonType::Null => Vec::new(),
        JsonType::Number => vec![quoted(json)],
        // Spreadsheets write TRUE, and Python writes True.
        JsonType::Boolean => {
            let upper = json.to_uppercase();
            vec![quoted(json), quoted(&upper), quoted(&[&upper[..1], &json[1..]].concat())]
        }
        JsonType::String => {
            let text = json.trim_matches('"').to_ascii_lowercase();
            Vec::from_iter((is_number(&text) || text == "true" || text == "false").then_some(text))
        }
    }
}

fn is_number(text: &str) -> bool {
    JsonType::of(text) == JsonType::Number
        && serde_json::from_str::<&RawValue>(text).is_ok_and(|json| json.get() == text)
}
