//! Follows one bucket. Reading and storing run side by side, so that marks go on while the target is slow.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::ensure;
use futures_util::TryStreamExt;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::events::{Side, Trouble};
use super::keeping::Keeping;
use super::nodes::NodeRotation;
use super::recorder::Recorder;
use super::{Follower, TICK};
use crate::history::History;
use crate::history::feed::{PageBounds, PageSize, USUAL_BYTES};
use crate::history::file::Mark;
use crate::history::names::{FileId, FileName};
use crate::history::notes::HistoryEnd;
use crate::history::reading::BadFile;
use crate::history::times::shown_time;
use starling_types::Bucket;

const MARK_EVERY: Duration = Duration::from_secs(1);
const STORE_EVERY: Duration = Duration::from_secs(5);
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// How often an idle bucket stores its position if that has moved. An old position may lead to a reset.
const POSITION_EVERY: Duration = Duration::from_hours(1);

/// The longest times before the first round of upkeep, and between two rounds.
const FIRST_UPKEEP: Duration = Duration::from_secs(30);
const UPKEEP_EVERY: Duration = Duration::from_hours(1);

/// Upkeep reads all files of the last run within this many rounds, and about this many in each round at least.
const ROUNDS_OF_CHECK: usize = 24;
const LEAST_CHECKED_FILES: usize = 16;

/// Reading pauses while this much waits for the target, or half as much of one bucket.
const MOST_BUFFERED_BYTES: usize = 48 << 20;

/// Follows a bucket until it is no longer wanted or claimed, or its history has to be opened again. Returns the bucket.
pub(super) async fn follow(follower: &Follower<'_>, bucket: Bucket) -> Bucket {
    let history = History {
        target: follower.target,
        cluster: follower.cluster.id.clone(),
        bucket: bucket.clone(),
    };
    let mut trouble = Trouble::new(follower.events, Side::Target, Some(&bucket));
    while follower.claims.holds(&bucket) && !follower.stop.is_cancelled() {
        if let Some(followed) = trouble.check(FollowedBucket::open(follower, &history).await) {
            tokio::select! {
                () = followed.read_pages() => {}
                () = followed.store_files() => {}
                () = followed.keep_up() => {}
            }
            follower.buffered_bytes.update(|bytes| bytes - followed.recorder.borrow().bytes());
            break;
        }
        sleep(STORE_EVERY).await;
    }
    bucket
}

struct FollowedBucket<'a> {
    follower: &'a Follower<'a>,
    history: &'a History<'a>,
    recorder: RefCell<Recorder>,
    recorded: Notify,
    /// The history's tip, as far as this follower knows.
    stored: Cell<Option<FileId>>,
    /// The term of the claims in which that was last checked.
    checked_term: Cell<Option<u64>>,
    /// The last run has a damaged file, so the next page has to begin a new one.
    needs_reset: Cell<bool>,
    /// The end of the latest span that this follower has stored.
    stored_until_ms: Cell<Option<u64>>,
    next_page: Cell<PageBounds>,
    has_read_all: Cell<bool>,
    /// Counts the rounds of upkeep.
    rounds: Cell<u64>,
}

impl<'a> FollowedBucket<'a> {
    async fn open(follower: &'a Follower<'a>, history: &'a History<'a>) -> anyhow::Result<Self> {
        let _permit = follower.lists.acquire().await?;
        let bucket = &history.bucket;
        follower.claims.refuse_vanished()?;
        let term = follower.claims.term();
        history.target.remove_half_written(&history.folder());
        let timeline = history.timeline_to(follower.claims.end_of(bucket)).await?;
        let is_large = timeline.files.last().is_some_and(|tip| tip.bytes > USUAL_BYTES);
        let _large = follower.large.acquire_many(is_large.into()).await?;
        let head = match timeline.tip() {
            Some(tip) => history.read(&tip).await.map(|file| Some(file.head)),
            None => timeline.refuse_if_broken().map(|()| None),
        };
        let head = match head {
            Err(error) if timeline.is_broken || error.is::<BadFile>() => {
                follower.events.tell("damaged", Some(bucket), &error.to_string());
                None
            }
            head => head?,
        };
        if let Some(ms) = timeline.latest_ms() {
            follower.note_stored(bucket, ms);
            follower.events.tell(
                "continuing",
                Some(bucket),
                &format!("continuing the history after {}", shown_time(ms)),
            );
        }
        let (recorded, needs_reset, has_read_all) = Default::default();
        Ok(Self {
            follower,
            history,
            recorder: RefCell::new(Recorder::new(&timeline, head)),
            recorded,
            stored: Cell::new(timeline.tip().map(|tip| tip.id)),
            checked_term: Cell::new(term),
            needs_reset,
            next_page: Cell::new(PageBounds::new(PageSize::Probe)),
            stored_until_ms: Cell::new(
                timeline.files.iter().rev().find_map(|it| Some(it.name.span()?.until_ms)),
            ),
            has_read_all,
            rounds: Cell::new(timeline.last_number()),
        })
    }

    fn tell(&self, event: &str, message: &str) {
        self.follower.events.tell(event, Some(&self.history.bucket), message);
    }

    fn trouble(&self, side: Side) -> Trouble<'a> {
        Trouble::new(self.follower.events, side, Some(&self.history.bucket))
    }

    /// Changes the recorder, and counts its size towards the follower's.
    fn record(&self, change: impl FnOnce(&mut Recorder)) {
        let mut recorder = self.recorder.borrow_mut();
        let others = self.follower.buffered_bytes.get() - recorder.bytes();
        change(&mut recorder);
        self.follower.buffered_bytes.set(others + recorder.bytes());
    }

    fn is_memory_short(&self) -> bool {
        self.follower.buffered_bytes.get() > MOST_BUFFERED_BYTES
    }

    fn is_wanted(&self) -> bool {
        self.follower.wanted.borrow().contains_key(&self.history.bucket)
    }

    /// Reads pages while the bucket is wanted. Never returns.
    async fn read_pages(&self) {
        let mut nodes = NodeRotation::new(self.follower.nodes);
        let mut trouble = self.trouble(Side::Cluster);
        let reading = async {
            while self.is_wanted() {
                let began = Instant::now();
                match trouble.check(self.read_page(&mut nodes, trouble.is_failing()).await) {
                    Some(true) => sleep_until(began + MARK_EVERY).await,
                    Some(false) => {}
                    None => {
                        nodes.turn();
                        sleep_until(began + TRY_AGAIN).await;
                    }
                }
            }
        };
        if self.follower.stop.run_until_cancelled(reading).await.is_none() {
            // Somebody who stops the clients and then the follower expects their last writes in the history.
            let last_pages =
                async { while matches!(self.read_page(&mut nodes, false).await, Ok(false)) {} };
            drop(timeout(STORE_EVERY, last_pages).await);
        }
        self.has_read_all.set(true);
        self.recorded.notify_one();
        std::future::pending().await
    }

    /// Records the next page. Returns whether it has caught up.
    async fn read_page(
        &self,
        nodes: &mut NodeRotation<'_>,
        is_retry: bool,
    ) -> anyhow::Result<bool> {
        let follower = self.follower;
        let bucket = &self.history.bucket;
        while self.recorder.borrow().bytes() > MOST_BUFFERED_BYTES / 2 {
            sleep(TICK).await;
        }
        let bounds @ PageBounds { size, .. } = self.next_page.get();
        let places = match size {
            PageSize::Probe => &follower.probes,
            PageSize::Large => &follower.large,
            PageSize::Usual if is_retry => &follower.retries,
            PageSize::Usual if self.recorder.borrow().head().last_mark.is_none() => {
                &follower.copies
            }
            PageSize::Usual => &follower.pages,
        };
        let _permit = places.acquire().await?;
        while size != PageSize::Probe && self.is_memory_short() {
            sleep(TICK).await;
        }
        let position =
            self.recorder.borrow().head().position.clone().filter(|_| !self.needs_reset.get());
        let clock = follower.clock.get();
        let begun_ms = clock.now_ms();
        let page = nodes.page(bucket, position.as_deref(), bounds).await?;
        self.next_page.set(bounds.after(page.as_ref()));
        let Some(page) = page else { return Ok(false) };
        let mark = Mark::new(begun_ms, clock.now_ms() + 1, page.revision);
        if page.reset {
            let properties = nodes.properties(bucket, &follower.cluster.id).await?;
            follower.wanted.borrow_mut().insert(bucket.clone(), properties.clone());
            self.record(|recorder| recorder.reset(properties, follower.cluster.default_n));
            self.needs_reset.set(false);
            self.tell("copying", "copying all keys");
        } else if let Some(properties) = follower.wanted.borrow().get(bucket) {
            self.record(|recorder| recorder.set_properties(properties));
        }
        let has_moved = !page.changes.is_empty() || position.as_ref() != Some(&page.next);
        self.record(|recorder| recorder.add(page.changes, page.next));
        self.recorded.notify_one();
        ensure!(page.caught_up || has_moved, "too few of its replicas respond");
        if page.caught_up {
            ensure!(
                page.revision.is_some()
                    || self.recorder.borrow().head().properties["exact"] != true,
                "the page of an exact bucket has no revision"
            );
            self.record(|recorder| recorder.mark(mark));
        }
        Ok(page.caught_up)
    }

    /// Stores files. Returns after the last one, or if another follower has taken over.
    async fn store_files(&self) {
        let follower = self.follower;
        let bucket = &self.history.bucket;
        let mut trouble = self.trouble(Side::Target);
        let mut stored_at = Instant::now();
        while follower.claims.holds(bucket) {
            let is_last = self.has_read_all.get();
            let waited = stored_at.elapsed();
            let has_first_mark = self.stored_until_ms.get().is_none()
                && self.recorder.borrow().head().last_mark.is_some();
            let is_due = waited >= STORE_EVERY || has_first_mark || self.is_memory_short();
            if is_last || (is_due && self.recorder.borrow().sealed.is_empty()) {
                self.record(|recorder| recorder.flush(is_last || waited >= POSITION_EVERY));
            }
            if !self.recorder.borrow().sealed.is_empty() {
                stored_at = Instant::now();
            }
            if follower.claims.term().is_none() && !is_last {
                sleep(TRY_AGAIN).await;
                continue;
            }
            match trouble.check(self.store_sealed().await) {
                Some(false) => return,
                Some(true) if is_last && self.recorder.borrow().sealed.is_empty() => {
                    return self.end();
                }
                Some(true) => drop(timeout(MARK_EVERY, self.recorded.notified()).await),
                None => sleep(2 * MARK_EVERY).await,
            }
        }
    }

    /// Stores the sealed files while the claim is certain. Returns false if the history has another tip than expected.
    async fn store_sealed(&self) -> anyhow::Result<bool> {
        let follower = self.follower;
        let history = self.history;
        while let Some(term) =
            follower.claims.term().filter(|_| follower.claims.holds(&history.bucket))
        {
            follower.claims.refuse_vanished()?;
            let next = self.recorder.borrow().sealed.front().cloned();
            if self.checked_term.get() != Some(term) {
                let _permit = follower.lists.acquire().await?;
                let tip = history
                    .timeline_to(follower.claims.end_of(&history.bucket))
                    .await?
                    .tip()
                    .map(|it| it.id);
                // An upload that has failed may have stored its file all the same.
                if tip != self.stored.get() && next.is_none_or(|(name, _)| tip != Some(name.id)) {
                    return Ok(false);
                }
                self.checked_term.set(Some(term));
                continue;
            }
            let Some((name, content)) = next else {
                self.recorder
                    .borrow()
                    .quiet()
                    .into_iter()
                    .for_each(|quiet| self.set_end(Some(quiet)));
                break;
            };
            let _permit = follower.uploads.acquire().await?;
            history.target.put(&history.path(&name), content).await?;
            self.record(|recorder| drop(recorder.sealed.pop_front()));
            self.note_stored(name);
        }
        Ok(true)
    }

    fn note_stored(&self, name: FileName) {
        self.stored.set(Some(name.id));
        self.set_end(None);
        let Some(span) = name.span() else { return };
        self.follower.note_stored(&self.history.bucket, span.until_ms);
        let from = shown_time(span.from_ms);
        match self.stored_until_ms.replace(Some(span.until_ms)) {
            None => self.tell("following", &format!("moments from {from} on can be restored")),
            Some(ms) if ms != span.from_ms => self
                .tell("gap", &format!("the history has a gap from {} to {from}", shown_time(ms))),
            Some(_) => {}
        }
    }

    fn set_end(&self, quiet: Option<Mark>) {
        let file = self.stored.get().unwrap_or_default();
        let followed_ms = self.recorder.borrow().followed_ms();
        self.follower.claims.set_end(
            &self.history.bucket,
            HistoryEnd { file, followed_ms, quiet, ..HistoryEnd::default() },
        );
    }

    fn end(&self) {
        if !self.is_wanted() {
            self.follower.claims.note_off(|bucket| *bucket == self.history.bucket);
            self.tell(
                "ended",
                "it was dropped, or its changes were switched off; its history stays",
            );
        }
    }

    /// Deletes, packs and checks files regularly. Returns if the history lacks a file that this follower builds on.
    async fn keep_up(&self) {
        let every = Duration::from_millis(self.follower.options.keep.ms() / 8)
            .clamp(STORE_EVERY, UPKEEP_EVERY);
        let mut trouble = self.trouble(Side::Target);
        sleep(every.min(FIRST_UPKEEP)).await;
        while trouble.check(self.upkeep().await) != Some(false) {
            sleep(every).await;
        }
    }

    async fn upkeep(&self) -> anyhow::Result<bool> {
        let _permit = self.follower.upkeep.acquire().await?;
        self.follower.claims.refuse_vanished()?;
        let Some(file) = self.stored.get() else { return Ok(true) };
        let timeline =
            self.history.timeline_to(HistoryEnd { file, ..HistoryEnd::default() }).await?;
        if !timeline.files.iter().any(|listed| listed.name.id == file) {
            return Ok(false);
        }
        let followed_ms = self.recorder.borrow().followed_ms();
        let keep_ms = self.follower.retention().await?.ms();
        let keeping = Keeping { timeline: &timeline, followed_ms, keep_ms };
        let kept = self.tidy(&keeping).await;
        let is_bad = |outcome: &anyhow::Result<()>| {
            outcome.as_ref().is_err_and(anyhow::Error::is::<BadFile>)
        };
        // A damaged file in an earlier run must not keep the last one from being checked and packed.
        let newest = self.tidy_last_run(&keeping).await;
        if (is_bad(&kept) && keeping.is_in_last_run()) || is_bad(&newest) {
            self.needs_reset.set(true);
        }
        kept.and(newest).map(|()| true)
    }

    async fn tidy(&self, keeping: &Keeping<'_>) -> anyhow::Result<()> {
        keeping.timeline.delete_packed().await?;
        keeping.delete_unused().await?;
        match keeping.due_copy() {
            Some(file) => keeping.copy_before(file, self.follower.workspace.scratch()?).await,
            None => Ok(()),
        }
    }

    /// Packs the last run, and reads a part of it to find damaged files.
    async fn tidy_last_run(&self, keeping: &Keeping<'_>) -> anyhow::Result<()> {
        let timeline = keeping.timeline;
        let run = timeline.run_start(timeline.files.len() - 1)..timeline.files.len();
        timeline.pack_from(run.start.max(keeping.due_copy().unwrap_or_default())).await?;
        let round = self.rounds.replace(self.rounds.get() + 1);
        let parts = run.len().div_ceil(LEAST_CHECKED_FILES).min(ROUNDS_OF_CHECK) as u64;
        let due =
            run.filter(|index| timeline.files[*index].name.id.checksum % parts == round % parts);
        timeline.fetch(due).try_for_each(async |_| Ok(())).await
    }
}
