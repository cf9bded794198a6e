//! This node's copy of the notes of all pulls.
//!
//! A note contains durations, such as the pull's lag, that grow as time passes. A note fetched from a peer is dated
//! from when the request was sent, so a slow response never understates the lag.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::layout::{Layout, Peer};
use crate::parts::CoreParts;
use starling_peer::messages::{Answer, Request};
use starling_protocol::pull::{PullId, PullNote};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, Space, Syncing, frame};

const ASK_TIMEOUT: Duration = Duration::from_millis(500);

const FORMAT: u8 = 1;

/// The notes, and both clocks at the time of storing.
#[derive(Default, Serialize, Deserialize)]
struct StoredNotes {
    wall_ms: u64,
    steady: Duration,
    notes: Vec<(PullId, PullNote)>,
}

/// A pull's progress note, and the monotonic time at which its durations were measured.
struct DatedNote {
    note: PullNote,
    at: Duration,
}

pub struct PullNotes {
    parts: CoreParts,
    notes: Mutex<BTreeMap<PullId, DatedNote>>,
}

impl PullNotes {
    pub fn new(parts: &CoreParts) -> Self {
        Self { parts: parts.clone(), notes: Mutex::default() }
    }

    /// A pull's progress note, with its durations advanced to now.
    pub fn get(&self, id: &PullId) -> PullNote {
        self.lock().get(id).map(|dated| self.present(dated)).unwrap_or_default()
    }

    pub fn all(&self) -> Vec<(PullId, PullNote)> {
        self.lock().iter().map(|(id, dated)| (id.clone(), self.present(dated))).collect()
    }

    /// Stores a progress note unless a newer one is known. `at` is the monotonic time at which its durations were
    /// measured.
    pub fn offer(&self, id: PullId, note: PullNote, at: Duration) {
        let mut notes = self.lock();
        if notes.get(&id).is_none_or(|known| note.is_newer_than(&known.note)) {
            notes.insert(id, DatedNote { note, at });
        }
    }

    pub fn retain(&self, is_needed: impl Fn(&PullId) -> bool) {
        self.lock().retain(|id, _| is_needed(id));
    }

    /// Takes the newer notes of another node, if it responds.
    pub async fn learn_from(&self, layout: &Layout, peer: &Peer) {
        let (asked_at, deadline) =
            (self.parts.runtime.clock.steady(), Instant::now() + ASK_TIMEOUT);
        let answer = self
            .parts
            .peers
            .call_until_stop(&layout.stamp, peer, Request::PullNotes, deadline)
            .await;
        if let Ok(Answer::PullNotes(notes)) = answer {
            notes.into_iter().for_each(|(id, note)| self.offer(id, note, asked_at));
        }
    }

    /// Reads the stored notes. Unreadable notes are skipped: at worst, all keys are compared again.
    pub async fn load(&self) {
        let CoreParts { runtime, disk, .. } = &self.parts;
        let stored =
            disk.store.get(Space::Meta, MetaKey::PullNotes.to_bytes()).await.ok().flatten();
        let StoredNotes { wall_ms, steady, notes } =
            stored.and_then(|bytes| frame::decode(&bytes, FORMAT).ok()).unwrap_or_default();
        // Estimate the downtime with both clocks, and use the larger result. The wall clock may have been adjusted, and
        // the monotonic clock resets at a reboot.
        let now = runtime.clock.steady();
        let steady_ms = now.checked_sub(steady).unwrap_or(now).as_millis() as u64 + 1;
        let away_ms = runtime.clock.wall_ms().abs_diff(wall_ms).max(steady_ms);
        notes.into_iter().for_each(|(id, note)| self.offer(id, note.aged(away_ms), now));
    }

    /// Stores the notes without an fsync. If a note is lost, the pull only repeats some work.
    pub async fn store(&self) {
        let CoreParts { runtime, disk, .. } = &self.parts;
        if disk.refusal().is_some() {
            return;
        }
        let notes = StoredNotes {
            wall_ms: runtime.clock.wall_ms(),
            steady: runtime.clock.steady(),
            notes: self.all(),
        };
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::PullNotes.to_bytes(), frame::encode(FORMAT, &notes));
        if let Err(error) = disk.commit(batch, Syncing::Later).await {
            tracing::debug!(%error, "the positions of pulls were not stored");
        }
    }

    fn present(&self, DatedNote { note, at }: &DatedNote) -> PullNote {
        let passed = self.parts.runtime.clock.steady().saturating_sub(*at);
        note.clone().aged(passed.as_nanos().div_ceil(1_000_000) as u64)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PullId, DatedNote>> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
