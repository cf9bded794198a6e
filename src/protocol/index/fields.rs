//! Finds fields in JSON text, and skips the rest without allocating.
//!
//! Fields are returned as JSON text, so numbers are not rounded.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;

use crate::json_text::WithBytes;

/// The JSON at each path. `None` if the text is not JSON. For a duplicate name, the last value wins.
pub(super) fn pick<'j>(json: &'j str, paths: &[&[String]]) -> Option<Vec<Option<&'j str>>> {
    let json = json.trim_matches([' ', '\t', '\n', '\r']);
    let mut children = vec![None; paths.len()];
    let mut from = Deserializer::from_str(json);
    if json.starts_with(['{', '[']) {
        from.deserialize_any(Children { paths, found: &mut children }).ok()?;
    } else {
        from.deserialize_ignored_any(IgnoredAny).ok()?;
    }
    from.end().ok()?;
    let steps_on = |place: &usize| paths[*place].len() > 1;
    let mut deeper: Vec<usize> = (0..paths.len()).filter(steps_on).collect();
    deeper.sort_by_key(|place| &paths[*place][0]);
    // Parse each child once for all paths that lead through it: it may have megabytes.
    for places in deeper.chunk_by(|one, other| paths[*one][0] == paths[*other][0]) {
        let rests: Vec<&[String]> = places.iter().map(|place| &paths[*place][1..]).collect();
        let found = children[places[0]].and_then(|child| pick(child, &rests));
        for (index, place) in places.iter().enumerate() {
            children[*place] = found.as_ref().and_then(|found| found[index]);
        }
    }
    for (child, _) in children.iter_mut().zip(paths).filter(|(_, path)| path.is_empty()) {
        *child = Some(json);
    }
    Some(children)
}

/// The first elements of an array, and whether it has more. `None` for any other text.
pub(super) fn elements(json: &str, most: usize) -> Option<(Vec<&str>, bool)> {
    let mut from = Deserializer::from_str(json);
    let found = from.deserialize_seq(FirstElements(most)).ok()?;
    from.end().ok().map(|()| found)
}

/// Visits an object or an array. For each path, stores in `found` the child that the path's first segment names.
struct Children<'a, 'j> {
    paths: &'a [&'a [String]],
    found: &'a mut [Option<&'j str>],
}

impl<'j> Children<'_, 'j> {
    /// Stores `child` as the result of every path whose first segment is `step`.
    fn keep(&mut self, step: &String, child: &'j RawValue) {
        let wanted = self.found.iter_mut().zip(self.paths);
        for (found, _) in wanted.filter(|(_, path)| path.first() == Some(step)) {
            *found = Some(child.get());
        }
    }
}

impl<'j> Visitor<'j> for Children<'_, 'j> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'j>>(mut self, mut fields: A) -> Result<(), A::Error> {
        let steps = self.paths.iter().filter_map(|path| path.first());
        let step_named = |name: &[u8]| steps.clone().find(|step| step.as_bytes() == name);
        while let Some(step) = fields.next_key_seed(WithBytes(step_named))? {
            match step {
                Some(step) => self.keep(step, fields.next_value()?),
                None => drop(fields.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'j>>(mut self, mut elements: A) -> Result<(), A::Error> {
        let steps = self.paths.iter().filter_map(|path| path.first());
        let place_of =
            |step: &String| step.parse().ok().filter(|it: &usize| it.to_string() == *step);
        let wanted: Vec<_> = steps.filter_map(|step| Some((place_of(step)?, step))).collect();
        let mut place = 0;
        while let Some(element) = elements.next_element()? {
            if let Some((_, step)) = wanted.iter().find(|(at, _)| *at == place) {
                self.keep(step, element);
            }
            place += 1;
        }
        Ok(())
    }
}

struct FirstElements(usize);

impl<'j> Visitor<'j> for FirstElements {
    type Value = (Vec<&'j str>, bool);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'j>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut first = Vec::new();
        let mut has_more = false;
        while let Some(element) = elements.next_element::<&RawValue>()? {
            has_more = first.len() == self.0;
            first.extend((!has_more).then_some(element.get()));
        }
        Ok((first, has_more))
    }
}
