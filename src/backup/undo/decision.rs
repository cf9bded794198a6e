//! Decides what an undo does with one key. It does no I/O.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::DateTime;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::window::WindowKey;
use crate::fields::{ChangedFields, FieldUndo, MOST_NAMED, ThreeValues, is_object};
use crate::history::file::KeyState;
use crate::planted::PlantedBug;
use starling_admin::dump::Entry;
use starling_admin::errors::in_one_line;
use starling_admin::node_clock::NodeClock;
use starling_api::batch::{KeyName, WRITTEN};
use starling_import::Limits;
use starling_types::{Bucket, Key, Ttl};

pub(super) const WRITTEN_MEANWHILE: &str =
    "a client wrote it during the undo, and that write stays; check its value";
const CHANGED_LATER: &str = "it was changed after --to";
const NO_FIELDS: &str =
    "it was changed after --to, and was not always one JSON object of up to 50,000 fields";
const EXPIRED_LATER: &str = "it expired or was deleted after --to; --with-deleted puts it back";
const GONE_LATER: &str = "it was written or deleted after --to, and has no value now; `starling backup history` shows its states";
pub(super) const MAYBE_DELETED: &str =
    "a client may have deleted it again after --to; --with-deleted puts it back";

/// A node computes an expiry date from the remaining time, so a value that was put back has a slightly different one.
const PUT_BACK_DRIFT: &RangeInclusive<i128> = &(-1_000..=60_000);
const NO_DRIFT: &RangeInclusive<i128> = &(0..=0);

/// The largest value that fits into a batch, in base64.
const MOST_VALUE_BYTES: usize = 15 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyAction {
    /// The window has changed nothing in it, or all its changes are skipped.
    Nothing,
    /// It has changed, but not in a field of `--field`.
    Outside,
    /// It has its earlier state already.
    Done,
    PutBack,
    Delete,
}

/// A part of a key with its three values.
#[derive(Debug, Serialize, Deserialize)]
pub enum Difference {
    Key(Box<ThreeValues<Entry>>),
    Field(String, ThreeValues<String>),
}

impl Difference {
    /// `None` for the whole key.
    fn field(&self) -> Option<&str> {
        match self {
            Self::Key(_) => None,
            Self::Field(path, _) => Some(path),
        }
    }
}

#[derive(Debug)]
pub(super) struct KeyPlan {
    pub key: Key,
    pub action: KeyAction,
    /// The writes, in their order. The first is conditional, and the others add siblings.
    pub operations: Vec<Value>,
    pub changes: Vec<Difference>,
    /// Each with its reason.
    pub skipped: Vec<(String, Difference)>,
    /// The key or one of its fields has its earlier state already, perhaps through a client.
    pub has_done_part: bool,
}

impl KeyPlan {
    fn new(key: &Key, action: KeyAction) -> Self {
        let (operations, changes, skipped) = Default::default();
        Self { key: key.clone(), action, operations, changes, skipped, has_done_part: false }
    }

    /// Leaves a whole key alone.
    fn skipping(key: &WindowKey, now: Option<&KeyState>, why: &str) -> Self {
        Self {
            skipped: vec![(why.into(), whole(key, now))],
            ..Self::new(&key.key, KeyAction::Nothing)
        }
    }

    /// Corrects a written plan by the one that a read after the write has led to. That plan is never carried out, because
    /// it could overwrite a client's write that came after the undo.
    pub(super) fn correct_by(&mut self, after: Self, is_document: bool) {
        let skipped: BTreeSet<Option<&str>> =
            self.skipped.iter().map(|(_, it)| it.field()).collect();
        let mut open = after.changes;
        // An edit of a document, such as an increment, applies on top of the undo. So only a mistake that is still there counts.
        if !is_document {
            open.extend(after.skipped.into_iter().map(|(_, difference)| difference));
        }
        open.retain(|difference| !skipped.contains(&difference.field()));
        let fields: BTreeSet<Option<&str>> = open.iter().map(Difference::field).collect();
        if fields.is_empty() {
            return;
        }
        self.changes.retain(|it| after.has_done_part && !fields.contains(&it.field()));
        if self.changes.is_empty() {
            self.action = KeyAction::Nothing;
        }
        self.skipped.extend(open.into_iter().map(|it| (WRITTEN_MEANWHILE.to_owned(), it)));
    }

    /// Turns the planned changes into skipped ones.
    pub(super) fn give_up(&mut self, why: &str) {
        self.skipped.extend(self.changes.drain(..).map(|change| (why.to_owned(), change)));
        self.action = KeyAction::Nothing;
        self.operations = Vec::new();
    }
}

fn entries<'a>(key: &'a WindowKey, now: Option<&'a KeyState>) -> ThreeValues<&'a Entry> {
    ThreeValues { from: key.from.as_ref(), to: key.to.as_ref(), now }
        .and_then(|state| Some(&state.entry))
}

fn is_too_large(entry: &Entry) -> bool {
    entry.all_versions().iter().flat_map(|it| &it.value).map(String::len).sum::<usize>()
        > MOST_VALUE_BYTES
}

/// Stands for a value in the report.
fn too_large() -> Entry {
    Entry { text: Some("(too large to show)".into()), ..Entry::default() }
}

fn whole(key: &WindowKey, now: Option<&KeyState>) -> Difference {
    Difference::Key(Box::new(
        entries(key, now)
            .and_then(|entry| Some(if is_too_large(entry) { too_large() } else { entry.clone() })),
    ))
}

fn of_field((path, values): (String, ThreeValues<&str>)) -> Difference {
    Difference::Field(path, values.and_then(|json| Some(json.to_owned())))
}

/// The value of a key, if it is one JSON object.
pub(super) fn object_in(entry: &Entry) -> Option<String> {
    let text = String::from_utf8(Some(entry).filter(|it| !is_too_large(it))?.body().ok()??).ok()?;
    let text = text.trim_start_matches('\u{feff}');
    (entry.content_encoding.is_none() && is_object(text)).then(|| text.to_owned())
}

fn has_same_labels(one: &Entry, other: &Entry) -> bool {
    (&one.content_type, &one.content_encoding, &one.meta)
        == (&other.content_type, &other.content_encoding, &other.meta)
}

/// Whether a version equals an earlier one, with an expiry date that is later by a number of ms in `drift`.
fn is_same_version(earlier: &Entry, later: &Entry, drift: &RangeInclusive<i128>) -> bool {
    let [end, later_end] = [earlier, later]
        .map(|it| i128::from(it.left_ms(DateTime::UNIX_EPOCH).ok().flatten().unwrap_or(u64::MAX)));
    earlier.value == later.value
        && has_same_labels(earlier, later)
        && drift.contains(&(later_end - end))
}

fn are_same(earlier: &[&Entry], later: &[&Entry], drift: &RangeInclusive<i128>) -> bool {
    earlier.iter().all(|a| later.iter().any(|b| is_same_version(a, b, drift)))
        && later.iter().all(|b| earlier.iter().any(|a| is_same_version(a, b, drift)))
}

fn versions_of(entry: Option<&Entry>) -> Vec<&Entry> {
    entry.into_iter().flat_map(Entry::all_versions).collect()
}

/// Whether no client has written the key after `--to`.
fn is_untouched(key: &WindowKey, now: Option<&KeyState>) -> bool {
    let is_same = match (&key.to, now) {
        (Some(to), Some(now)) => to.etag == now.etag || key.expiry.explains(&to.entry, &now.entry),
        (to, now) => to.is_none() && now.is_none(),
    };
    (is_same && key.later.is_none()) || PlantedBug::LaterWritesUndone.is_planted()
}

/// The rules of one undo.
pub(super) struct UndoRules<'a> {
    pub bucket: &'a Bucket,
    pub fields: &'a [String],
    /// Puts back a key that is gone, even if a client may have deleted it after `--to`.
    pub with_deleted: bool,
    pub limits: Limits,
    pub clock: NodeClock,
}

impl UndoRules<'_> {
    pub(super) fn decide(&self, key: &WindowKey, now: Option<&KeyState>) -> KeyPlan {
        let entries = entries(key, now);
        let expires = |entry| versions_of(entry).iter().any(|version| version.expires.is_some());
        if self.limits.has_wrong_clock
            && [entries.from, entries.to, entries.now].into_iter().any(expires)
        {
            return KeyPlan::skipping(
                key,
                now,
                "it expires, and a node's clock is wrong; correct that clock, and run the command again",
            );
        }
        let [from, to, present] =
            [entries.from, entries.to, entries.now].map(|entry| self.live_versions(entry));
        let has_earlier_state = are_same(&from, &present, PUT_BACK_DRIFT);
        // A value of the window that has expired may live on in a later write.
        let has_expired = are_same(&from, &to, NO_DRIFT) && (has_earlier_state || key.to.is_none());
        if are_same(&versions_of(entries.from), &versions_of(entries.to), NO_DRIFT) {
            return KeyPlan::new(&key.key, KeyAction::Nothing);
        }
        if has_expired {
            // A client may have deleted it before it expired.
            return KeyPlan {
                has_done_part: key.to.is_some(),
                ..KeyPlan::new(&key.key, KeyAction::Nothing)
            };
        }
        let objects = entries.and_then(object_in);
        let objects = objects.as_ref().and_then(|json| Some(json.as_str()));
        let is_untouched = is_untouched(key, now);
        // Only an undo or a restore keeps the date of a value. It may have stopped between two siblings.
        let is_ours = |it: &&Entry| {
            from.iter()
                .any(|old| is_same_version(old, it, PUT_BACK_DRIFT) && it.modified == old.modified)
        };
        let was_put_back = !present.is_empty() && present.iter().all(is_ours);
        let mut plan = match (objects.from, objects.to, objects.now, now) {
            _ if !is_untouched && has_earlier_state => {
                KeyPlan { has_done_part: !was_put_back, ..KeyPlan::new(&key.key, KeyAction::Done) }
            }
            _ if self.fields.is_empty()
                && now.is_none()
                && to.is_empty()
                && key.later.is_none() =>
            {
                self.revive(key, &from)
            }
            _ if self.fields.is_empty() && (is_untouched || was_put_back) => {
                self.whole_key(key, &from, now, objects)
            }
            (Some(_), Some(_), Some(_), Some(_)) if key.has_vanished => {
                KeyPlan::skipping(key, now, CHANGED_LATER)
            }
            (Some(_), Some(_), Some(_), Some(now)) => self.by_fields(key, now, objects),
            _ if self.fields.is_empty() && now.is_none() => KeyPlan::skipping(key, now, GONE_LATER),
            _ if self.fields.is_empty() => KeyPlan::skipping(key, now, NO_FIELDS),
            _ if self.is_outside(&from, &to, objects) => KeyPlan::new(&key.key, KeyAction::Outside),
            _ => KeyPlan::skipping(key, now, "--field needs one JSON object at all three times"),
        };
        self.address(&mut plan, now);
        plan
    }

    /// Plans a key that has no value, and no known write after `--to`.
    fn revive(&self, key: &WindowKey, from: &[&Entry]) -> KeyPlan {
        let doubt = if key.to.is_some() {
            Some(EXPIRED_LATER)
        } else {
            (key.has_later_reset || key.has_vanished).then_some(MAYBE_DELETED)
        };
        match doubt.filter(|_| !self.with_deleted) {
            Some(why) => KeyPlan::skipping(key, None, why),
            None => {
                self.whole_key(key, from, None, ThreeValues { from: None, to: None, now: None })
            }
        }
    }

    /// Adds the key to each write, and the condition to the first one.
    fn address(&self, plan: &mut KeyPlan, now: Option<&KeyState>) {
        for operation in &mut plan.operations {
            operation["bucket"] = self.bucket.as_str().into();
            match KeyName::of(plan.key.as_bytes()) {
                KeyName::Text(text) => operation["key"] = text.into(),
                KeyName::Base64(text) => operation["key64"] = text.into(),
            }
        }
        match (plan.operations.first_mut(), now) {
            (Some(first), Some(now)) => first["if_match"] = now.etag.as_str().into(),
            (Some(first), None) => first["if_none_match"] = "*".into(),
            (None, _) => {}
        }
    }

    /// The versions that have not expired by now: values from the oldest to the newest, and then deletions.
    fn live_versions<'e>(&self, entry: Option<&'e Entry>) -> Vec<&'e Entry> {
        let is_live = |version: &&Entry| !matches!(version.left_ms(self.clock.now()), Ok(Some(0)));
        let mut live: Vec<&Entry> = versions_of(entry).into_iter().filter(is_live).collect();
        live.sort_by_key(|version| (!version.has_value(), &version.modified));
        match live.iter().rfind(|version| version.has_value()) {
            None => Vec::new(),
            Some(newest) if self.limits.is_lww => vec![newest],
            Some(_) => live,
        }
    }

    /// Whether `--field` excludes the change of a key that is not an object at all times. It creates and deletes no key.
    fn is_outside(&self, from: &[&Entry], to: &[&Entry], objects: ThreeValues<&str>) -> bool {
        // In an exact bucket, a key that was created or deleted with the field may be one half of a transfer.
        let absent = self.limits.is_exact.then_some("{}");
        if let (Some(before), Some(after)) = (objects.from.or(absent), objects.to.or(absent)) {
            let values = ThreeValues { from: Some(before), to: Some(after), now: Some(after) };
            let undo = FieldUndo::plan(values, self.fields, &ChangedFields::default());
            return undo.put_back.is_empty() && undo.skipped.is_empty();
        }
        to.is_empty() || from.iter().all(|version| object_in(version).is_none())
    }

    fn whole_key(
        &self,
        key: &WindowKey,
        from: &[&Entry],
        now: Option<&KeyState>,
        objects: ThreeValues<&str>,
    ) -> KeyPlan {
        let mut plan = KeyPlan::new(
            &key.key,
            if from.is_empty() { KeyAction::Delete } else { KeyAction::PutBack },
        );
        if !from.is_empty() && objects.from.is_some() && objects.to.is_some() {
            plan.changes.extend(
                FieldUndo::plan(objects, &[], &ChangedFields::default())
                    .put_back
                    .into_iter()
                    .map(of_field),
            );
        }
        if plan.changes.is_empty() {
            plan.changes.push(whole(key, now));
        }
        for version in from {
            let left_ms = version.left_ms(self.clock.now()).ok().flatten();
            let ttl =
                left_ms.map_or("none".into(), |ms| format!("{}ms", ms.clamp(1, Ttl::MOST_MS)));
            let mut operation = write_of(version, &ttl);
            if version.has_value() {
                operation["meta"][WRITTEN] = version.modified.clone().into();
            }
            if !plan.operations.is_empty() {
                operation["context"] = "none".into();
            }
            plan.operations.push(operation);
        }
        match key.from.as_ref().filter(|_| !from.is_empty()) {
            Some(state) => self.check(&mut plan, &state.entry),
            None => plan.operations.push(json!({"method": "DELETE"})),
        }
        plan
    }

    /// In a document bucket, the node turns this PUT into an edit that sets and deletes the fields that differ.
    fn by_fields(&self, key: &WindowKey, now: &KeyState, objects: ThreeValues<&str>) -> KeyPlan {
        let undo = FieldUndo::plan(
            objects,
            self.fields,
            key.later.as_ref().unwrap_or(&ChangedFields::default()),
        );
        let why = |path: &str| match self
            .fields
            .iter()
            .any(|field| field.starts_with(&format!("{path}/")))
        {
            true => "it is not an object at all three times, so --field can't name a part of it",
            false => CHANGED_LATER,
        };
        let mut plan = KeyPlan::new(&key.key, KeyAction::Nothing);
        plan.skipped
            .extend(undo.skipped.into_iter().map(|field| (why(&field.0).into(), of_field(field))));
        if plan.skipped.len() == MOST_NAMED {
            plan.skipped.push(("further fields may be skipped too".into(), whole(key, Some(now))));
        }
        if self.fields.is_empty() && has_other_damage(entries(key, Some(now))) {
            let why = "its type, metadata or expiry stays, because the key was written after --to";
            plan.skipped.push((why.into(), whole(key, Some(now))));
        }
        plan.has_done_part = undo.has_done_field;
        if !undo.put_back.is_empty() {
            let merged = Entry {
                value: Some(STANDARD.encode(undo.result)),
                expires: None,
                ..now.entry.clone()
            };
            plan.changes.extend(undo.put_back.into_iter().map(of_field));
            plan.action = KeyAction::PutBack;
            plan.operations = vec![write_of(&merged, "keep")];
            self.check(&mut plan, &merged);
        } else if plan.skipped.is_empty() && (undo.has_done_field || !self.fields.is_empty()) {
            plan.action = if undo.has_done_field { KeyAction::Done } else { KeyAction::Outside };
        }
        plan
    }

    /// Gives the plan up if the cluster can't take the entry.
    fn check(&self, plan: &mut KeyPlan, entry: &Entry) {
        if let Err(why) = self.limits.check(entry) {
            plan.give_up(&in_one_line(&why));
        } else if entry
            .all_versions()
            .iter()
            .flat_map(|it| &it.value)
            .any(|it| it.len() > MOST_VALUE_BYTES)
        {
            plan.give_up("it is too large for an undo; get it with `starling backup restore --at TIME --as NAME`");
        }
    }
}

/// Whether the window has changed more than the value, and that change is still there.
fn has_other_damage(entries: ThreeValues<&Entry>) -> bool {
    let ThreeValues { from: Some(from), to: Some(to), now: Some(now) } = entries else {
        return false;
    };
    (!has_same_labels(from, to) && !has_same_labels(from, now))
        || (from.expires != to.expires && to.expires == now.expires)
}

fn write_of(version: &Entry, ttl: &str) -> Value {
    let Entry { value: Some(value), content_type, content_encoding, meta, .. } = version else {
        return json!({"method": "DELETE"});
    };
    json!({"method": "PUT", "value": value, "content_type": content_type, "content_encoding": content_encoding, "meta": meta, "ttl": ttl})
}
