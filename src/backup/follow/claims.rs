//! Shares the buckets among the followers of a target, so that each bucket has one.
//!
//! A follower stores its claims in its note, and then reads the other notes. It gives up each bucket that a live note
//! claims too. So of two followers, at least one sees the other. This needs neither clocks that agree nor conditional
//! writes. A follower that has stalled may still store one file, which is harmless: see `timeline`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use object_store::path::Path;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};

use crate::history::notes::{
    DEAD_AFTER, FollowerNote, HistoryEnd, NOTE_EVERY, merge_ends, note_path,
};
use crate::target::{BackupTarget, MOST_VERSIONS};
use crate::workspace::Workspace;
use starling_admin::node_clock::uptime;
use starling_types::Bucket;

/// How long a follower relies on its note. The rest of [`DEAD_AFTER`] is a margin for requests in flight.
const TRUSTED: Duration = Duration::from_secs(20);

/// How often a follower that has all its buckets looks for others.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// About how often a follower that waits looks again. It is short enough that a planned change of followers leaves no gap.
const WAITING_MS: u64 = 4_000;

/// The note of another follower.
struct OtherNote {
    note: FollowerNote,
    /// For how long it was seen unchanged. Time in which the target did not respond is left out.
    unchanged: Duration,
}

/// All times are uptimes, which go on while the machine is suspended.
pub(super) struct Claims<'a> {
    target: &'a BackupTarget,
    cluster: String,
    /// Names the note. It changes regularly, because some servers limit the versions of an object.
    id: Cell<u64>,
    /// This follower's earlier notes that may still exist.
    former_ids: RefCell<BTreeSet<u64>>,
    /// The last follower in this workspace. It is dead, because this one has the workspace's lock.
    predecessor: Cell<Option<u64>>,
    note: RefCell<FollowerNote>,
    others: RefCell<BTreeMap<u64, OtherNote>>,
    needed: RefCell<BTreeSet<Bucket>>,
    held: RefCell<BTreeSet<Bucket>>,
    due: Cell<Duration>,
    looked: Cell<Duration>,
    trusted_until: Cell<Duration>,
    term: Cell<u64>,
}

impl<'a> Claims<'a> {
    pub(super) fn new(
        target: &'a BackupTarget,
        cluster: &str,
        workspace: &Workspace,
    ) -> anyhow::Result<Self> {
        let id = random_id()?;
        let cluster = cluster.to_owned();
        let predecessor = Cell::new(workspace.replace_owner(id)?);
        let (note, others, needed, held, due, looked, trusted_until, term) = Default::default();
        Ok(Self {
            target,
            cluster,
            id: Cell::new(id),
            former_ids: RefCell::default(),
            predecessor,
            note,
            others,
            needed,
            held,
            due,
            looked,
            trusted_until,
            term,
        })
    }

    pub(super) fn holds(&self, bucket: &Bucket) -> bool {
        self.held.borrow().contains(bucket)
    }

    /// A number that changes whenever another follower may have had the buckets. `None` while one may have them.
    pub(super) fn term(&self) -> Option<u64> {
        (uptime() < self.trusted_until.get()).then(|| self.term.get())
    }

    /// Fails if a target's folder has lost this follower's note. Files would otherwise go to the disk below an unmounted one,
    /// or continue a history that the folder lacks.
    pub(super) fn refuse_vanished(&self) -> anyhow::Result<()> {
        let note = self.target.folder().map(|root| root.join(self.path().as_ref()));
        let Some(note) = note.filter(|note| self.term.get() > 0 && !note.exists()) else {
            return Ok(());
        };
        anyhow::ensure!(
            note.with_file_name("").exists(),
            "the history has vanished from {}. Mount its disk again, or restart the recorder to begin a new history",
            self.target.name
        );
        if self.term().is_some() {
            self.distrust();
            anyhow::bail!(
                "{} has other files now, so the recorder reads it again",
                self.target.name
            );
        }
        Ok(())
    }

    /// Forgets what the target had: another follower has taken this one for dead, or the target was swapped or emptied.
    fn distrust(&self) {
        self.trusted_until.take();
        self.due.take();
        self.note.borrow_mut().ends.clear();
    }

    fn path(&self) -> Path {
        note_path(&self.cluster, self.id.get())
    }

    pub(super) fn end_of(&self, bucket: &Bucket) -> HistoryEnd {
        self.note.borrow().ends.get(bucket).copied().unwrap_or_default()
    }

    /// Sets a bucket's end for the next note.
    pub(super) fn set_end(&self, bucket: &Bucket, end: HistoryEnd) {
        self.note.borrow_mut().ends.insert(bucket.clone(), end);
    }

    /// Notes which buckets were dropped, or have their changes off.
    pub(super) fn note_off(&self, is_off: impl Fn(&Bucket) -> bool) {
        self.note
            .borrow_mut()
            .ends
            .iter_mut()
            .for_each(|(bucket, end)| end.is_off |= is_off(bucket));
    }

    /// The times of the idle buckets' marks that the next note will have.
    pub(super) fn quiet_marks(&self) -> Vec<(Bucket, u64)> {
        let mark = |bucket: &Bucket| Some((bucket.clone(), self.end_of(bucket).quiet?.ended_ms));
        self.held.borrow().iter().filter_map(mark).collect()
    }

    pub(super) fn is_due(&self, needed: &BTreeSet<Bucket>) -> bool {
        uptime() >= self.due.get() || *needed != *self.needed.borrow()
    }

    /// Claims these buckets, and stores the note. Returns those that other followers have.
    pub(super) async fn renew(
        &self,
        needed: &BTreeSet<Bucket>,
        workspace: &Workspace,
    ) -> anyhow::Result<BTreeSet<Bucket>> {
        self.refuse_vanished()?;
        if self.term.get() > 0 && self.target.get(&self.path()).await?.is_none() {
            self.distrust();
        }
        self.remove_former().await;
        let lacks_some = !needed.is_subset(&self.held.borrow());
        if lacks_some || self.term().is_none() || uptime() > self.looked.get() + LOOK_EVERY {
            self.look().await?;
        }
        let mut claims = self.unclaimed(needed);
        let began = uptime();
        self.held.borrow_mut().retain(|bucket| claims.contains(bucket));
        self.store(claims.clone()).await?;
        // Only the ends that were just stored make the notes of dead followers unnecessary.
        self.remove_dead().await;
        if self.note.borrow().count >= MOST_VERSIONS {
            self.move_note(workspace).await?;
        }
        if self.term().is_none() || claims != *self.held.borrow() {
            self.look().await?;
            claims = self.unclaimed(&claims);
            if claims != self.note.borrow().claims {
                self.store(claims.clone()).await?;
            }
        }
        self.term.set(self.term().unwrap_or(self.term.get() + 1));
        self.trusted_until.set(began + TRUSTED);
        // Each follower has its own pause, so that two of them don't collide for ever.
        let waiting = Duration::from_millis(WAITING_MS + self.id.get() % 1_000);
        self.due.set(began + if claims == *needed { NOTE_EVERY } else { waiting });
        let taken = needed - &claims;
        self.needed.replace(needed.clone());
        self.held.replace(claims);
        Ok(taken)
    }

    /// Stores the last note, so that another follower takes over at once.
    pub(super) async fn give_up(&self) -> anyhow::Result<()> {
        self.remove_former().await;
        self.note.borrow_mut().has_stopped = true;
        self.store(BTreeSet::new()).await
    }

    async fn store(&self, claims: BTreeSet<Bucket>) -> anyhow::Result<()> {
        self.refuse_vanished()?;
        self.note.replace_with(|note| FollowerNote {
            count: note.count + 1,
            claims,
            ..std::mem::take(note)
        });
        let note = self.note.borrow().clone();
        self.target.write(&self.path(), &note).await
    }

    /// Goes on in a note with another name. The old one stays until the next renewal, so that no look misses both.
    async fn move_note(&self, workspace: &Workspace) -> anyhow::Result<()> {
        let id = random_id()?;
        let note = FollowerNote { count: 0, ..self.note.borrow().clone() };
        // An upload that fails may store the note all the same.
        self.former_ids.borrow_mut().insert(id);
        self.target.write(&note_path(&self.cluster, id), &note).await?;
        self.former_ids.borrow_mut().remove(&id);
        self.former_ids.borrow_mut().insert(self.id.replace(id));
        self.note.borrow_mut().count = 0;
        // Without this, the next follower only waits longer.
        drop(workspace.replace_owner(id));
        Ok(())
    }

    async fn remove_former(&self) {
        let former = self.former_ids.borrow().clone();
        for id in former {
            if self.target.remove(&note_path(&self.cluster, id)).await.is_err() {
                return;
            }
            self.former_ids.borrow_mut().remove(&id);
        }
    }

    /// Reads the other followers' notes.
    async fn look(&self) -> anyhow::Result<()> {
        let began = uptime();
        let mut others = BTreeMap::new();
        let passed = began.saturating_sub(self.looked.get()).min(NOTE_EVERY);
        let mut followers = self.target.followers(&self.cluster).await?;
        followers.retain(|id| *id != self.id.get() && !self.former_ids.borrow().contains(id));
        for id in followers {
            let note = self.target.note(&self.cluster, id).await?;
            let unchanged = match self.others.borrow().get(&id) {
                _ if note.has_stopped => DEAD_AFTER,
                Some(before) if before.note == note => before.unchanged + passed,
                // A copied workspace names a follower that may be alive. Its next note shows that.
                None if Some(id) == self.predecessor.get() => DEAD_AFTER,
                _ => Duration::ZERO,
            };
            merge_ends(&mut self.note.borrow_mut().ends, &note.ends);
            others.insert(id, OtherNote { note, unchanged });
        }
        self.others.replace(others);
        self.predecessor.take();
        self.looked.set(uptime());
        Ok(())
    }

    fn unclaimed(&self, buckets: &BTreeSet<Bucket>) -> BTreeSet<Bucket> {
        let others = self.others.borrow();
        let is_taken = |bucket| {
            others.values().any(|it| it.unchanged < DEAD_AFTER && it.note.claims.contains(bucket))
        };
        buckets.iter().filter(|bucket| !is_taken(*bucket)).cloned().collect()
    }

    async fn remove_dead(&self) {
        let dead: Vec<u64> = self
            .others
            .borrow()
            .iter()
            .filter(|(_, it)| it.unchanged >= DEAD_AFTER)
            .map(|(id, _)| *id)
            .collect();
        for id in dead {
            // The credentials may not allow deletes. The note then stays, and still counts as dead.
            if self.target.remove(&note_path(&self.cluster, id)).await.is_ok() {
                self.others.borrow_mut().remove(&id);
            }
        }
    }
}

fn random_id() -> anyhow::Result<u64> {
    Ok(StdRng::try_from_rng(&mut SysRng)?.random())
}
