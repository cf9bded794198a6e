//! Makes the next version of a document: joins the record's versions, and applies clients' writes one after the other.

use super::edit::{DocumentEdit, plain_body};
use super::json::Fields;
use super::plain::{DocumentSize, parse_document};
use super::receipts::{DocumentReceipt, DoneIncrement, Sender, path_hash};
use super::state::{DocumentState, Slot, WriteTime};
use super::yielding::YIELDING_TIME;
use super::{Counters, DocumentError, DocumentLimit, WriteKind};
use crate::causality::{
    Content, Context, EXPIRED_AT_ONCE_MS, Intent, Liveness, New, Origin, Record, Resolve, Text,
    Value,
};
use crate::operation::OperationError;
use starling_types::{ActorId, Lifespan, Ttl};

/// An actor that mints nothing. Real actors are random numbers of 64 bits.
pub const NO_ACTOR: ActorId = ActorId::new(0);

/// The replica that mints a version.
#[derive(Clone, Copy, Debug)]
pub struct DocumentWriter {
    /// The actor of the replica's vnode.
    pub actor: ActorId,
    /// A random id for the actor's slot, used if the actor has no slot in the document yet.
    pub new_slot: u64,
    /// In ms since 1970.
    pub now_ms: u64,
    /// The bucket's `ttl`.
    pub ttl: Option<Ttl>,
}

/// A client's write of a document.
#[derive(Clone, Debug)]
pub struct DocumentWrite {
    change: DocumentChange,
    yields: bool,
    lifespan: Lifespan,
    intent: Option<Intent>,
    sender: Option<Sender>,
    /// The metadata of a PUT. It holds at most the date of the original write.
    meta: Vec<(Text, Text)>,
}

#[derive(Clone, Debug)]
enum DocumentChange {
    Put(Fields),
    Edit(DocumentEdit),
    Touch,
    Delete,
}

/// The response to a retry of a write that was already applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The counters that the first attempt returned.
    pub counters: Counters,
    /// Whether the document is still exactly as the client wrote it. If not, the client must not get the current
    /// context, which would let it overwrite updates that it has not seen.
    pub is_current: bool,
}

/// A document with the writes that were applied so far.
#[derive(Debug)]
pub struct DocumentDraft {
    state: DocumentState,
    writer: DocumentWriter,
    /// The JSON that the state shows.
    fields: Fields,
    /// In ms since 1970, with 0 for never; `None` if the key has no value.
    expires_ms: Option<u64>,
    /// The size before the first write.
    size_before: DocumentSize,
    /// The last write yields. A replay leaves that as it is.
    yields: bool,
    /// The metadata of the last write.
    meta: Vec<(Text, Text)>,
}

impl DocumentWrite {
    /// Parses a client's write.
    ///
    /// # Errors
    /// [`DocumentError::Invalid`] and [`DocumentError::TooLarge`].
    pub fn parse(
        kind: WriteKind,
        content: &Content,
        lifespan: Lifespan,
    ) -> Result<Self, DocumentError> {
        let change = match (kind, content.value()) {
            (WriteKind::Touch, _) => DocumentChange::Touch,
            (_, None) => DocumentChange::Delete,
            (WriteKind::Whole | WriteKind::Yielding | WriteKind::Rewrite, Some(value)) => {
                DocumentChange::Put(parse_document(plain_body(value)?)?)
            }
            (WriteKind::Edit | WriteKind::Increment, Some(value)) => {
                DocumentChange::Edit(DocumentEdit::parse(plain_body(value)?)?)
            }
        };
        if matches!(&change, DocumentChange::Edit(edit) if !edit.conditions.is_empty()) {
            return Err(DocumentError::Invalid(
                "expect, at_least and at_most need an exact bucket, because the replicas of a document bucket take edits at the same time; \
                 use an empty bucket after `starling bucket set BUCKET --exact true`"
                    .into(),
            ));
        }
        let put = content.value().filter(|_| matches!(change, DocumentChange::Put(_)));
        let meta = put.map(|value| value.meta.clone()).unwrap_or_default();
        let yields = kind == WriteKind::Yielding;
        Ok(Self { change, yields, lifespan, intent: None, sender: None, meta })
    }

    /// The same write with its `Idempotency-Key` and its `Starling-Sender`.
    #[must_use]
    pub fn named(self, intent: Option<Intent>, sender: Option<Sender>) -> Self {
        Self { intent, sender, ..self }
    }

    /// Whether this is a PUT or a DELETE. These can also replace a value that is not a document.
    pub const fn is_whole(&self) -> bool {
        matches!(self.change, DocumentChange::Put(_) | DocumentChange::Delete)
    }

    fn increments(&self) -> impl Iterator<Item = (&String, i64)> {
        let edit = if let DocumentChange::Edit(edit) = &self.change { Some(edit) } else { None };
        edit.into_iter().flat_map(DocumentEdit::increments)
    }
}

/// Whether the document is unchanged since the read that returned `context`. A key without a value has an empty
/// context.
///
/// The record must also have all writes in `context`. Otherwise the client's PUT could include increments that have not
/// reached this replica yet, and they would be counted again on arrival.
pub fn context_holds(record: &Record, context: &Context, now_ms: u64) -> bool {
    match record.at(now_ms).has_live_value() {
        true => record.dots().all(|dot| context.contains(dot)) && record.context().covers(context),
        false => context.is_empty(),
    }
}

/// Checks that a PUT of this JSON to a new key would succeed on a node whose `max_value_bytes` is `most_bytes`.
///
/// # Errors
/// [`DocumentError::Invalid`] and [`DocumentError::TooLarge`].
pub fn check_document(source: &[u8], most_bytes: usize) -> Result<(), DocumentError> {
    // These numbers take as many bytes in the stored state as the real ones.
    let actor = ActorId::new(u64::MAX);
    let now_ms = 1 << 41;
    let writer = DocumentWriter { actor, new_slot: u64::MAX, now_ms, ttl: None };
    let mut draft = DocumentDraft::open(&Record::absent(), writer)?;
    let change = DocumentChange::Put(parse_document(source)?);
    draft.apply(&DocumentWrite {
        change,
        yields: false,
        lifespan: Lifespan::default(),
        intent: None,
        sender: None,
        meta: Vec::new(),
    })?;
    draft.finish(most_bytes).map(drop)
}

impl DocumentDraft {
    /// Joins the versions of a record. The new version must replace all of these versions, and no others.
    ///
    /// # Errors
    /// [`DocumentError::NoObject`] if a value of the record is not a document state.
    pub fn open(record: &Record, writer: DocumentWriter) -> Result<Self, DocumentError> {
        let state =
            DocumentState::of_record(record, writer.now_ms).map_err(|_| DocumentError::NoObject)?;
        let current = record.at(writer.now_ms);
        let expires_ms =
            current.has_live_value().then(|| current.expires_ms(Resolve::Siblings).unwrap_or(0));
        let yields = state.replaced.is_some() && record.heads().all(|head| head.yields());
        let fields = state.fields();
        let size_before = DocumentSize::of(&fields);
        Ok(Self { state, writer, fields, expires_ms, size_before, yields, meta: Vec::new() })
    }

    /// Looks for the receipt of a write.
    ///
    /// # Errors
    /// [`OperationError::KeyReused`].
    pub fn replay(&self, write: &DocumentWrite) -> Result<Option<Replay>, OperationError> {
        let Some(intent) = write.intent else { return Ok(None) };
        let mut same_key =
            self.state.receipts.iter().filter(|it| it.intent.key == intent.key).peekable();
        if same_key.peek().is_none() {
            return Ok(None);
        }
        let receipt = same_key.find(|it| it.intent == intent).ok_or(OperationError::KeyReused)?;
        let results = receipt.increments.iter().map(|increment| increment.result);
        let counters = write.increments().map(|(path, _)| path.clone()).zip(results).collect();
        let is_current = match &write.change {
            DocumentChange::Put(fields) => self.expires_ms.is_some() && *fields == self.fields,
            DocumentChange::Delete => self.expires_ms.is_none(),
            DocumentChange::Edit(_) | DocumentChange::Touch => false,
        };
        Ok(Some(Replay { counters, is_current }))
    }

    /// Applies a write that has no receipt yet. A refused write changes nothing.
    ///
    /// # Errors
    /// [`DocumentError::WrongType`] and [`DocumentError::Overflow`]; [`DocumentError::TooLarge`] for a PUT.
    pub fn apply(&mut self, write: &DocumentWrite) -> Result<Counters, DocumentError> {
        let mut counters = Counters::new();
        match &write.change {
            DocumentChange::Edit(edit) => counters = edit.apply(&mut self.fields)?,
            DocumentChange::Put(fields) => DocumentSize::of(fields).check(self.size_before)?,
            DocumentChange::Touch | DocumentChange::Delete => {}
        }
        self.yields = write.yields;
        let mut inherited = None;
        if write.yields {
            self.state.drop_needless_replaced(self.writer.now_ms);
            inherited = self.state.replaced.replace(self.state.root.clone());
        }
        // Other states have seen the earliest time of each existing slot, so a yielding write needs a new one.
        let at = if write.yields {
            self.advance(self.writer.new_slot, NO_ACTOR)
        } else {
            self.next_time()
        };
        self.meta.clone_from(&write.meta);
        self.expires_ms = Some(match (write.lifespan, self.expires_ms) {
            (Lifespan::Kept, Some(expires_ms)) => expires_ms,
            (lifespan, _) => lifespan.first_end_ms(self.writer.now_ms, self.writer.ttl),
        });
        match &write.change {
            DocumentChange::Edit(edit) => self.state.root.edit(edit, at),
            DocumentChange::Put(fields) => {
                // The root's marker dates the document, so it always has the real time.
                let time = if write.yields { YIELDING_TIME } else { at.time };
                self.state.root.make_object(at).replace(
                    &self.fields,
                    fields,
                    WriteTime { time, ..at },
                );
                if let Some(replaced) = self.state.replaced.as_mut().filter(|_| write.yields) {
                    replaced.keep_differences(&self.state.root, inherited.unwrap_or_default());
                }
                // Free the old fields first: `clone_from` would hold both.
                self.fields.clear();
                self.fields.clone_from(fields);
            }
            DocumentChange::Touch => {}
            DocumentChange::Delete => {
                self.state.root.clear();
                self.fields = Fields::new();
                self.expires_ms = None;
            }
        }
        if let Some(intent) = write.intent {
            let done = |(path, amount): (&String, i64)| DoneIncrement {
                path: path_hash(path),
                amount,
                result: counters[path],
            };
            let increments = write.increments().map(done).collect();
            self.state.add_receipt(DocumentReceipt {
                at,
                intent,
                sender: write.sender,
                increments,
            });
        }
        Ok(counters)
    }

    /// Returns the new version. A deleted document is stored as an expired value instead of a tombstone. The value
    /// keeps the document's state, so a later merge knows which writes the delete has removed.
    ///
    /// # Errors
    /// [`DocumentError::TooLarge`] if the writes have enlarged the JSON beyond a limit. `most_bytes` is `max_value_bytes`.
    pub fn finish(mut self, most_bytes: usize) -> Result<New, DocumentError> {
        // An edit can survive a concurrent DELETE that removed the root's `ObjectMarker`. In that case, restore the
        // marker.
        if self.expires_ms.is_some() && self.state.root_markers().next().is_none() {
            let at = self.next_time();
            self.state.root.make_object(at);
        }
        self.state.root.tidy(self.own_slot());
        let size = DocumentSize::of(&self.fields);
        size.check(self.size_before)?;
        let yields = self.yields;
        if !yields {
            self.state.drop_needless_replaced(self.writer.now_ms);
        }
        let body = self.state.encode();
        // A yielding write takes more bytes, and has to put back every document that a PUT has stored.
        if !yields && size.bytes > self.size_before.bytes && body.len() > most_bytes {
            // Check the size again without receipts and replaced fields, because a client has no way to remove them.
            self.state.replaced = None;
            self.state.receipts.clear();
            if self.state.encode().len() > most_bytes {
                return Err(DocumentLimit::StoredBytes.into());
            }
        }
        let value = Value { meta: self.meta, body: body.into(), ..Value::default() };
        let content = Content::Value(value);
        let origin = if yields { Origin::Yielding } else { Origin::Plain };
        let expires_ms = self.expires_ms.unwrap_or(EXPIRED_AT_ONCE_MS);
        Ok(New { origin, expires_ms, ..New::from(content) })
    }

    /// The id of the writer's most recently used slot, or `new_slot` if it has none. An actor starts a new slot after a
    /// purge, so it has several if a state from before the purge is merged in again.
    fn own_slot(&self) -> u64 {
        let own = self.state.slots.iter().filter(|(_, slot)| slot.actor == self.writer.actor);
        own.max_by_key(|(_, slot)| slot.time).map_or(self.writer.new_slot, |(id, _)| *id)
    }

    fn next_time(&mut self) -> WriteTime {
        self.advance(self.own_slot(), self.writer.actor)
    }

    /// Advances a slot past all times in the state, and returns the new time.
    fn advance(&mut self, slot: u64, actor: ActorId) -> WriteTime {
        let latest = self.state.slots.values().map(|slot| slot.time).max().unwrap_or(0);
        let time = self.writer.now_ms.saturating_mul(1_000).max(latest.saturating_add(1));
        self.state.slots.insert(slot, Slot { time, actor });
        WriteTime { time, slot }
    }
}
