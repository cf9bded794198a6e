//! Replicas that write documents and merge their records, without a network.

mod conditions;
mod edits;
mod laws;
mod memory;
mod merging;
mod yielding;

use super::*;
use crate::causality::{Content, Intent, Record, Shown, Value};
use crate::view::{ReadPolicy, RecordView};
use starling_types::{ActorId, HlcStamp, Lifespan};

#[derive(Clone, Debug)]
struct TestReplica {
    record: Record,
    actor: u64,
    now_ms: u64,
    /// The number of slot ids generated so far.
    slots: u64,
}

fn replicas<const N: usize>() -> [TestReplica; N] {
    let replica = |at| TestReplica {
        record: Record::absent(),
        actor: at as u64 + 1,
        now_ms: 1_000,
        slots: 0,
    };
    std::array::from_fn(replica)
}

fn value(json: &str) -> Value {
    Value { body: json.to_owned().into(), ..Value::default() }
}

fn parsed(kind: WriteKind, json: &str, ttl: &str) -> DocumentWrite {
    let lifespan: Lifespan = ttl.parse().unwrap();
    DocumentWrite::parse(kind, &Content::Value(value(json)), lifespan).unwrap()
}

fn edit(json: &str) -> DocumentWrite {
    parsed(WriteKind::Edit, json, "keep")
}

fn plus(amount: i64) -> DocumentWrite {
    edit(&format!(r#"{{"increment": {{"/n": {amount}}}}}"#))
}

fn put(json: &str) -> DocumentWrite {
    parsed(WriteKind::Whole, json, "none")
}

fn delete() -> DocumentWrite {
    DocumentWrite::parse(WriteKind::Whole, &Content::Tombstone, Lifespan::OfBucket).unwrap()
}

fn named(write: DocumentWrite, key: u128, sender: Option<u64>) -> DocumentWrite {
    write.named(Some(Intent { key, request: 1 }), sender.map(Sender))
}

impl TestReplica {
    fn draft(&mut self) -> DocumentDraft {
        self.slots += 1;
        let actor = ActorId::new(self.actor);
        let new_slot = self.actor << 32 | self.slots;
        let writer = DocumentWriter { actor, new_slot, now_ms: self.now_ms, ttl: None };
        DocumentDraft::open(&self.record, writer).unwrap()
    }

    /// Returns whether the write was done before.
    fn try_write(&mut self, write: &DocumentWrite) -> Result<bool, DocumentError> {
        let mut draft = self.draft();
        let is_replay = draft.replay(write).unwrap().is_some();
        if !is_replay {
            draft.apply(write)?;
        }
        let new = draft.finish(usize::MAX)?;
        let seen = self.record.context().clone();
        self.record.update(&seen, new, HlcStamp::new(self.now_ms, 0), ActorId::new(self.actor), 0);
        Ok(is_replay)
    }

    fn write(&mut self, write: DocumentWrite) -> &mut Self {
        self.try_write(&write).unwrap();
        self
    }

    fn at(&mut self, now_ms: u64) -> &mut Self {
        self.now_ms = now_ms;
        self
    }

    fn take(&mut self, other: &Self) -> &mut Self {
        assert!(self.record.merge(&other.record).alarms.is_empty());
        self
    }

    /// The JSON that a reader gets; empty if the key has no value.
    fn shows(&self) -> String {
        match RecordView::of(&self.record, ReadPolicy::Document, self.now_ms).shown {
            Shown::Nothing { .. } => String::new(),
            Shown::One(version) => {
                String::from_utf8(version.value().unwrap().body.to_vec()).unwrap()
            }
            Shown::Siblings(_) => panic!("a document has no siblings"),
        }
    }
}
