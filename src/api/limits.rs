//! The field `limits` of tokens and buckets.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::num::NonZeroU64;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use starling_types::{Limit, Limits};

/// The limits that are set, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LimitValues(pub BTreeMap<String, u64>);

impl LimitValues {
    /// Whether no limit is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Limits> for LimitValues {
    fn from(limits: Limits) -> Self {
        Self(limits.iter().map(|(limit, value)| (limit.to_string(), value)).collect())
    }
}

/// An update of limits. `None` removes a limit, and omitted limits are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LimitsPatch(pub BTreeMap<Limit, Option<NonZeroU64>>);

impl LimitsPatch {
    /// Converts the `limits` field of a merge patch. An absent field changes nothing, and `null` removes all limits.
    pub fn of_field(field: Option<Option<Self>>) -> Self {
        field.map_or_else(Self::default, |it| {
            it.unwrap_or_else(|| Self::default().removing_others())
        })
    }

    /// Extends the patch to remove all omitted limits.
    #[must_use]
    pub fn removing_others(self) -> Self {
        Self(Limit::ALL.into_iter().map(|limit| (limit, None)).chain(self.0).collect())
    }

    /// Whether it gives any limit a value.
    pub fn sets_any(&self) -> bool {
        self.0.values().any(Option::is_some)
    }

    /// The limits after the change.
    pub fn applied_to(&self, mut limits: Limits) -> Limits {
        self.0.iter().for_each(|(limit, value)| limits.set(*limit, *value));
        limits
    }
}

impl<'de> Deserialize<'de> for LimitsPatch {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let parse = |(limit, value): (Limit, Value)| match serde_json::from_value(value) {
            Ok(value) => Ok((limit, value)),
            Err(_) => Err(D::Error::custom(format!(
                "{limit} is a whole number from 1 up, or null for no limit"
            ))),
        };
        BTreeMap::deserialize(from)?.into_iter().map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl JsonSchema for LimitsPatch {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Limits".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let field =
            |limit: Limit| (limit.to_string(), json!({"type": ["integer", "null"], "minimum": 1}));
        json_schema!({"type": "object", "properties": Map::from_iter(Limit::ALL.map(field))})
    }
}
