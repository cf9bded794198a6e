//! This node's copy of the notes of all pulls and links.
//!
//! A note contains durations, such as the pull's lag, that grow as time passes. A note fetched from a peer is dated
//! from when the request was sent, so a slow response never understates the lag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::layout::{Layout, Peer};
use crate::parts::CoreParts;
use starling_peer::messages::{Answer, Request};
use starling_protocol::pull::{AllNotes, LinkId, LinkNote, PullId, PullNote};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, Space, Syncing, frame};

const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// The format of stored notes below feature level 4, which have no links.
const PULLS_FORMAT: u8 = 1;

const FORMAT: u8 = 2;

/// The notes, and both clocks at the time of storing.
#[derive(Serialize, Deserialize)]
struct StoredNotes<T> {
    wall_ms: u64,
    steady: Duration,
    notes: T,
}

/// A note, and the monotonic time at which its durations were measured.
struct Dated<T> {
    note: T,
    at: Duration,
}

#[derive(Default)]
struct KnownNotes {
    pulls: BTreeMap<PullId, Dated<PullNote>>,
    links: BTreeMap<LinkId, Dated<LinkNote>>,
}

pub(crate) struct PullNotes {
    parts: CoreParts,
    known: Mutex<KnownNotes>,
}

impl PullNotes {
    pub(crate) fn new(parts: &CoreParts) -> Self {
        Self { parts: parts.clone(), known: Mutex::default() }
    }

    /// A pull's progress note, with its durations advanced to now.
    pub(crate) fn get(&self, id: &PullId) -> PullNote {
        self.known.lock().pulls.get(id).map(|dated| self.present_pull(dated)).unwrap_or_default()
    }

    /// The note of a pull's link, with its durations advanced to now.
    pub(crate) fn link(&self, id: &PullId) -> LinkNote {
        self.known
            .lock()
            .links
            .get(&id.link())
            .map(|dated| self.present_link(dated))
            .unwrap_or_default()
    }

    pub(crate) fn all(&self) -> AllNotes {
        let KnownNotes { pulls, links } = &*self.known.lock();
        AllNotes {
            pulls: pulls.iter().map(|(id, it)| (id.clone(), self.present_pull(it))).collect(),
            links: links.iter().map(|(id, it)| (id.clone(), self.present_link(it))).collect(),
        }
    }

    /// Stores a progress note unless a newer one is known. `at` is the monotonic time at which its durations were
    /// measured.
    pub(crate) fn offer(&self, id: PullId, note: PullNote, at: Duration) {
        let pulls = &mut self.known.lock().pulls;
        if pulls.get(&id).is_none_or(|known| note.is_newer_than(&known.note)) {
            pulls.insert(id, Dated { note, at });
        }
    }

    /// Changes the note of a pull's link. Only its puller may do that.
    pub(crate) fn change_link(&self, id: &PullId, change: impl FnOnce(&mut LinkNote)) {
        let mut note = LinkNote { age_ms: 0, ..self.link(id) };
        change(&mut note);
        self.known.lock().links.insert(id.link(), Dated { note, at: self.now() });
    }

    /// Forgets all pulls except these.
    pub(crate) fn retain(&self, needed: &BTreeSet<PullId>) {
        let known = &mut *self.known.lock();
        let links = BTreeSet::from_iter(needed.iter().map(PullId::link));
        known.pulls.retain(|id, _| needed.contains(id));
        known.links.retain(|id, _| links.contains(id));
    }

    /// Takes the newer notes of another node, if it responds.
    pub(crate) async fn learn_from(&self, layout: &Layout, peer: &Peer) {
        let asked_at = self.now();
        let deadline = Instant::now() + ASK_TIMEOUT;
        let call =
            self.parts.peers.call_until_stop(&layout.stamp, peer, Request::AllNotes, deadline);
        if let Ok(Answer::AllNotes(notes)) = call.await {
            self.offer_all(*notes, 0, asked_at);
        }
    }

    /// Reads the stored notes. Unreadable notes are skipped: at worst, all keys are compared again.
    pub(crate) async fn load(&self) {
        let CoreParts { runtime, disk, .. } = &self.parts;
        let stored = disk.store.get(Space::Meta, MetaKey::PullNotes.to_bytes()).await;
        let stored = stored.ok().flatten().and_then(|bytes| decode(&bytes));
        let Some(StoredNotes { wall_ms, steady, notes }) = stored else { return };
        // Estimate the downtime with both clocks, and use the larger result. The wall clock may have been adjusted, and
        // the monotonic clock resets at a reboot.
        let now = self.now();
        let steady_ms = now.checked_sub(steady).unwrap_or(now).as_millis() as u64 + 1;
        self.offer_all(notes, runtime.clock.wall_ms().abs_diff(wall_ms).max(steady_ms), now);
    }

    /// Stores the notes without an fsync. If a note is lost, the pull only repeats some work. A full disk stores them
    /// too, because it still purges.
    pub(crate) async fn store(&self) {
        let CoreParts { runtime, disk, .. } = &self.parts;
        if !disk.has_reserve() {
            return;
        }
        let wall_ms = runtime.clock.wall_ms();
        let steady = self.now();
        let notes = self.all();
        let stored = frame::encode(FORMAT, &StoredNotes { wall_ms, steady, notes });
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::PullNotes.to_bytes(), stored);
        if let Err(error) = disk.commit(batch, Syncing::Later).await {
            tracing::debug!(%error, "the positions of pulls were not stored");
        }
    }

    /// Takes the newer of these notes. Their durations were measured `age_ms` before `at`.
    fn offer_all(&self, AllNotes { pulls, links }: AllNotes, age_ms: u64, at: Duration) {
        pulls.into_iter().for_each(|(id, note)| self.offer(id, note.aged(age_ms), at));
        let known = &mut self.known.lock().links;
        for (id, note) in links {
            let offered = Dated { note: note.aged(age_ms), at };
            let age_of =
                |dated: &Dated<LinkNote>| dated.note.age_ms.saturating_add(self.ms_since(dated.at));
            if known.get(&id).is_none_or(|known| age_of(&offered) < age_of(known)) {
                known.insert(id, offered);
            }
        }
    }

    fn present_pull(&self, Dated { note, at }: &Dated<PullNote>) -> PullNote {
        note.clone().aged(self.ms_since(*at))
    }

    fn present_link(&self, Dated { note, at }: &Dated<LinkNote>) -> LinkNote {
        note.clone().aged(self.ms_since(*at))
    }

    fn ms_since(&self, at: Duration) -> u64 {
        self.now().saturating_sub(at).as_nanos().div_ceil(1_000_000) as u64
    }

    fn now(&self) -> Duration {
        self.parts.runtime.clock.steady()
    }
}

fn decode(bytes: &[u8]) -> Option<StoredNotes<AllNotes>> {
    if bytes.first() != Some(&PULLS_FORMAT) {
        return frame::decode(bytes, FORMAT).ok();
    }
    let StoredNotes { wall_ms, steady, notes } = frame::decode(bytes, PULLS_FORMAT).ok()?;
    Some(StoredNotes { wall_ms, steady, notes: AllNotes { pulls: notes, links: Vec::new() } })
}
