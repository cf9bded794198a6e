//! Finds the changes of single fields in a JSON object, and takes them back. Other fields keep their order and their digits.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

/// Deeper JSON is compared as text.
const DEEPEST: usize = 64;

/// An object with more fields, or with a longer path, counts as one value. That bounds the memory for one key.
const MOST_FIELDS: usize = 50_000;
const LONGEST_PATH: usize = 1_024;

/// How many fields of one key are named.
pub const MOST_NAMED: usize = 1_000;

/// The JSON of one value at `--from`, at `--to`, and now. `None` where it is absent.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct ThreeValues<T> {
    pub from: Option<T>,
    pub to: Option<T>,
    pub now: Option<T>,
}

impl<T> ThreeValues<T> {
    pub fn and_then<U>(self, change: impl Fn(T) -> Option<U>) -> ThreeValues<U> {
        ThreeValues {
            from: self.from.and_then(&change),
            to: self.to.and_then(&change),
            now: self.now.and_then(&change),
        }
    }

    pub const fn as_ref(&self) -> ThreeValues<&T> {
        ThreeValues { from: self.from.as_ref(), to: self.to.as_ref(), now: self.now.as_ref() }
    }
}

/// The fields of an object by name, each with its place.
#[derive(Default)]
struct Object<'a>(BTreeMap<String, (usize, &'a str)>);

impl<'a> Object<'a> {
    /// `None` for anything else, and for an object that has a field twice.
    fn parse(json: &'a str) -> Option<Self> {
        let mut reader = serde_json::Deserializer::from_str(json);
        let object = reader.deserialize_map(Self::default()).ok()?;
        reader.end().ok().map(|()| object)
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).map(|(_, json)| *json)
    }

    fn names_in_order(&self) -> Vec<&String> {
        let mut names: Vec<&String> = self.0.keys().collect();
        names.sort_by_cached_key(|name| self.0[*name].0);
        names
    }
}

impl<'a> Visitor<'a> for Object<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, json)) = map.next_entry::<String, &RawValue>()? {
            if self.0.insert(name, (self.0.len(), json.get())).is_some()
                || self.0.len() > MOST_FIELDS
            {
                return Err(A::Error::custom("a field is there twice, or there are too many"));
            }
        }
        Ok(self)
    }
}

pub fn is_object(json: &str) -> bool {
    Object::parse(json).is_some()
}

/// Whether two values are equal apart from white space, escapes and the order of fields.
fn is_same(one: Option<&str>, other: Option<&str>, depth: usize) -> bool {
    let Some((one, other)) = one.zip(other).filter(|_| one != other && depth < DEEPEST) else {
        return one == other;
    };
    let array = |json| serde_json::from_str::<Vec<&RawValue>>(json).ok();
    let text = |json| serde_json::from_str::<String>(json).ok();
    if let Some((one, other)) = Object::parse(one).zip(Object::parse(other)) {
        one.0.len() == other.0.len()
            && one.0.keys().all(|name| is_same(one.get(name), other.get(name), depth + 1))
    } else if let Some((one, other)) = array(one).zip(array(other)) {
        one.len() == other.len()
            && one.iter().zip(other).all(|(a, b)| is_same(Some(a.get()), Some(b.get()), depth + 1))
    } else {
        text(one).is_some_and(|one| Some(one) == text(other))
    }
}

fn child(path: &str, name: &str) -> String {
    format!("{path}/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// The value at a JSON Pointer that leads through objects.
pub fn field_at<'a>(json: &'a str, path: &str) -> Option<&'a str> {
    let mut names = path.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~"));
    names.try_fold(json, |json, name| Object::parse(json)?.get(&name))
}

fn depth(path: &str) -> usize {
    path.matches('/').count()
}

fn has_fields(path: &str) -> bool {
    depth(path) < DEEPEST && path.len() <= LONGEST_PATH
}

/// Whether `inner` is `outer`, or a part of it.
fn contains(outer: &str, inner: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The JSON Pointers of fields that have changed. The empty one stands for the whole value.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct ChangedFields(BTreeSet<String>);

impl ChangedFields {
    /// Adds the fields in which two values at `path` differ.
    pub fn add(&mut self, path: &str, one: Option<&str>, other: Option<&str>) {
        if is_same(one, other, depth(path)) {
            return;
        }
        match one
            .and_then(Object::parse)
            .zip(other.and_then(Object::parse))
            .filter(|_| has_fields(path) && self.0.len() < MOST_FIELDS)
        {
            Some((one, other)) => {
                for name in one.0.keys().chain(other.0.keys()).collect::<BTreeSet<_>>() {
                    self.add(&child(path, name), one.get(name), other.get(name));
                }
            }
            None => drop(self.0.insert(path.to_owned())),
        }
    }

    pub fn paths(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Whether the field has changed, or a part of it, or an object around it as a whole.
    fn touch(&self, path: &str) -> bool {
        let mut outer = path.match_indices('/').map(|(at, _)| &path[..at]).chain([path]);
        outer.any(|it| self.0.contains(it))
            || self.0.range(format!("{path}/")..).next().is_some_and(|it| contains(path, it))
    }
}

/// The undo of the fields of one object.
#[derive(Debug, Default)]
pub struct FieldUndo<'a> {
    pub put_back: Vec<(String, ThreeValues<&'a str>)>,
    /// The fields that have changed in the window, and later too.
    pub skipped: Vec<(String, ThreeValues<&'a str>)>,
    /// Some field has its earlier value already.
    pub has_done_field: bool,
    /// The present object, with the fields that are put back.
    pub result: String,
    /// How many fields are put back. Both lists end at [`MOST_NAMED`].
    count: usize,
}

impl<'a> FieldUndo<'a> {
    /// Plans the undo of the fields in `only`, or of all if that is empty.
    pub fn plan(values: ThreeValues<&'a str>, only: &[String], later: &ChangedFields) -> Self {
        let mut undo = Self::default();
        undo.result = undo.value_at("", values, only, later).unwrap_or_default();
        undo
    }

    /// The new value at a path.
    fn value_at(
        &mut self,
        path: &str,
        values: ThreeValues<&'a str>,
        only: &[String],
        later: &ChangedFields,
    ) -> Option<String> {
        let ThreeValues { from, to, now } = values;
        let depth = depth(path);
        let is_chosen = only.is_empty() || only.iter().any(|field| contains(field, path));
        if !(is_chosen || only.iter().any(|field| contains(path, field)))
            || is_same(from, to, depth)
        {
            return now.map(Into::into);
        }
        // On the way to a chosen field, an absent object counts as an empty one.
        let object = |json: Option<&'a str>| {
            Object::parse(json.or((!is_chosen).then_some("{}"))?).filter(|_| has_fields(path))
        };
        if let (Some(from), Some(to), Some(present)) = (object(from), object(to), object(now)) {
            let before = self.count;
            let mut seen = BTreeSet::new();
            let mut fields = Vec::new();
            for name in [&present, &from, &to]
                .into_iter()
                .flat_map(Object::names_in_order)
                .filter(|it| seen.insert(*it))
            {
                let inner =
                    ThreeValues { from: from.get(name), to: to.get(name), now: present.get(name) };
                let json = self.value_at(&child(path, name), inner, only, later);
                fields.extend(
                    json.map(|json| format!("{}:{json}", serde_json::Value::from(name.as_str()))),
                );
            }
            return if self.count > before {
                Some(format!("{{{}}}", fields.join(",")))
            } else {
                now.map(Into::into)
            };
        }
        if is_same(now, from, depth) {
            self.has_done_field = true;
        } else if is_chosen && is_same(now, to, depth) && !later.touch(path) {
            self.put_back.extend((self.count < MOST_NAMED).then(|| (path.into(), values)));
            self.count += 1;
            return from.map(Into::into);
        } else if self.skipped.len() < MOST_NAMED {
            self.skipped.push((path.into(), values));
        }
        now.map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The states are those at `--from`, at `--to`, and all later ones. Returns the result and the skipped fields.
    fn undo(states: &[&str], only: &[&str]) -> (String, Vec<String>) {
        let states: Vec<String> = states.iter().map(|it| it.replace('\'', "\"")).collect();
        let mut later = ChangedFields::default();
        states[2..].iter().for_each(|state| later.add("", Some(&states[1]), Some(state)));
        let values = ThreeValues {
            from: Some(&*states[0]),
            to: Some(&*states[1]),
            now: states.last().map(|it| &**it),
        };
        let undo = FieldUndo::plan(
            values,
            &only.iter().map(|it| (*it).into()).collect::<Vec<_>>(),
            &later,
        );
        (undo.result.replace('"', "'"), undo.skipped.into_iter().map(|(path, _)| path).collect())
    }

    #[test]
    fn other_fields_keep_their_order_and_digits() {
        let states = [
            "{'t':'a','gone':null}",
            "{'t':'b','new':1}",
            "{'z':1.50,'t':'\\u0062','new':1,'id':123456789012345678901}",
        ];
        assert_eq!(
            undo(&states, &[]),
            ("{'z':1.50,'t':'a','id':123456789012345678901,'gone':null}".into(), vec![])
        );
    }

    #[test]
    fn a_field_that_changed_later_is_skipped_even_if_it_changed_back() {
        let states = [
            "{'a/b':1,'o':{'x':1,'y':1}}",
            "{'a/b':2,'o':{'x':2,'y':2}}",
            "{'a/b':3,'o':{'x':3,'y':2}}",
        ];
        let (result, skipped) = undo(&[states[0], states[1], states[2], states[1]], &[]);
        assert_eq!(
            (&*result, skipped),
            ("{'a/b':2,'o':{'x':2,'y':1}}", vec!["/a~1b".into(), "/o/x".into()])
        );
        assert_eq!(undo(&["{'a':1}", "{'a':2}", "7", "{'a':2}"], &[]).1, ["/a"]);
        assert_eq!(undo(&["{}", "{'o':{'x':1}}", "{'o':{'x':2}}", "{'o':{'x':1}}"], &[]).1, ["/o"]);
    }

    #[test]
    fn an_array_is_one_field() {
        assert_eq!(undo(&["{'a':[1]}", "{'a':[2]}", "{'a':[2,3]}"], &[]).1, ["/a"]);
        assert_eq!(
            undo(&["{'a':[1]}", "{'a':[{'x':1,'y':2}]}", "{'a':[ {'y':2,'x':1} ]}"], &[]).0,
            "{'a':[1]}"
        );
        assert_eq!(undo(&["{'a':[1]}", "{'a':[2]}"], &["/a/0"]).1, ["/a"]);
    }

    #[test]
    fn only_the_chosen_fields_are_put_back() {
        let states = ["{'a':1,'ab':1,'o':{'x':1,'y':1}}", "{'a':2,'ab':2}"];
        assert_eq!(undo(&states, &["/a", "/o/x"]), ("{'a':1,'ab':2,'o':{'x':1}}".into(), vec![]));
        assert_eq!(
            undo(&["{'o':{'x':1}}", "{'o':{}}", "{}"], &["/o/x"]),
            ("{}".into(), vec!["/o/x".into()])
        );
    }

    #[test]
    fn all_fields_are_put_back_but_not_all_are_named() {
        let wide = |n| {
            format!(
                "{{{}}}",
                (0..1_500).map(|name| format!("'{name}':{n}")).collect::<Vec<_>>().join(",")
            )
        };
        assert_eq!(undo(&[&wide(1), &wide(2)], &[]).0, wide(1));
        assert_eq!(undo(&[&wide(1), &wide(2), &wide(3)], &[]).1.len(), MOST_NAMED);
    }

    #[test]
    fn deep_json_does_not_overflow_the_stack() {
        let deep = |leaf| format!("{}{leaf}{}", "{'a':".repeat(2_000), "}".repeat(2_000));
        assert_eq!(undo(&[&deep(1), &deep(2)], &[]).0, deep(1));
    }
}
