//! One reader of a bucket's changes: tracks the position, and decides when to return a page.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::hub::{Hub, MAX_KEYS, RoundAsk, SharedRound};
use super::lists::Asking;
use super::log::{LogPage, LogRound};
use super::{Changes, origin_of};
use crate::coordinator::KeyDigests;
use crate::layout::Layout;
use crate::operation::{
    BoxFuture, ChangesPage, Follow, FollowError, Follower, KeyChange, Patience, Since,
};
use starling_api::replication::{Base64Key, DigestsPage, HexDigest, KeyDigest};
use starling_protocol::changes::{
    DiskId, FeedOrigin, FeedPhase, FeedPosition, Stamps, Wanted, Witnesses,
};

/// The retry delay after a round that could not fetch every node's change list.
const TRY_AGAIN: Duration = Duration::from_millis(250);

/// How long a reader waits past a round's deadline, to get the round's own error instead of a generic one.
const REPORT_MARGIN: Duration = Duration::from_millis(100);

/// A reader's place in the change feed.
enum Standpoint {
    Now,
    /// The reader starts over: it gets a page with `reset`, and then all existing keys.
    Beginning,
    At(FeedPosition),
}

/// When the reader should next check for changes.
#[derive(Clone, Copy)]
enum Resume {
    AtOnce,
    /// When the hub's `news` counter differs from this value.
    OnNews(u64),
    /// Like `OnNews`, but also after `TRY_AGAIN` if nothing is announced.
    Soon(u64),
}

/// The result of one check for changes: a page, which may be empty, and the new position.
struct Stride {
    position: FeedPosition,
    /// Empty if the reader is another site.
    changes: Vec<Arc<KeyChange>>,
    /// The digests of the changed keys. Empty unless the reader is another site.
    digests: KeyDigests,
    reset: bool,
    /// See [`ChangesPage::revision`].
    revision: Option<u64>,
    /// The reader gets this page even if it is empty.
    is_due: bool,
    resume: Resume,
}

impl Stride {
    const fn empty(position: FeedPosition) -> Self {
        Self {
            position,
            changes: Vec::new(),
            digests: Vec::new(),
            reset: false,
            revision: None,
            is_due: false,
            resume: Resume::AtOnce,
        }
    }

    const fn has_keys(&self) -> bool {
        !self.changes.is_empty() || !self.digests.is_empty()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    Client,
    /// A wait for a key in an exact bucket. It works even if the bucket's `changes` setting is off.
    KeyWait,
    /// Another site's pull. It gets record digests, and its initial copy of all keys includes the deleted ones.
    Site,
}

pub(super) struct FeedReader {
    changes: Arc<Changes>,
    hub: Arc<Hub>,
    follow: Follow,
    standpoint: Standpoint,
    resume: Resume,
    /// The previous round, if not all of its changes fit on the last page. The next page continues from it.
    rest: Option<SharedRound>,
    /// Whether the request has already returned a page. If so, it is a stream, and uses larger rounds.
    is_stream: bool,
    audience: Audience,
}

impl Follower for FeedReader {
    fn next<'a>(
        &'a mut self,
        patience: &'a Patience,
    ) -> BoxFuture<'a, Result<ChangesPage, FollowError>> {
        Box::pin(async move {
            let Stride { position, changes, reset, revision, .. } =
                self.next_stride(patience).await?;
            let next = position.seal(&self.follow.bucket, &self.follow.prefix);
            Ok(ChangesPage {
                changes,
                next,
                reset,
                caught_up: position.phase == FeedPhase::CaughtUp,
                revision,
            })
        })
    }
}

impl FeedReader {
    pub(super) fn new(changes: &Arc<Changes>, follow: Follow) -> Result<Self, FollowError> {
        let standpoint = match &follow.since {
            Since::Now => Standpoint::Now,
            Since::Beginning => Standpoint::Beginning,
            Since::Position(text) => {
                Standpoint::At(FeedPosition::open(text, &follow.bucket, &follow.prefix)?)
            }
        };
        let hub = changes.hub(&follow.bucket);
        let changes = Arc::clone(changes);
        Ok(Self {
            changes,
            hub,
            follow,
            standpoint,
            resume: Resume::AtOnce,
            rest: None,
            is_stream: false,
            audience: Audience::Client,
        })
    }

    pub(super) fn for_key(self) -> Self {
        Self { audience: Audience::KeyWait, ..self }
    }

    pub(super) async fn page_for_site(
        mut self,
        patience: &Patience,
    ) -> Result<DigestsPage, FollowError> {
        self.audience = Audience::Site;
        let mut stride = self.next_stride(patience).await?;
        while is_blocked(&stride) {
            // Too few nodes respond, so this node may be cut off from its cluster. Fail instead of returning an empty
            // page, so that the pulling site tries another node.
            if patience.is_over() {
                return Err(FollowError::NoMajority);
            }
            stride = self.next_stride(patience).await?;
        }
        let Stride { position, digests, reset, .. } = stride;
        let change = |(key, digest): (_, Option<u64>)| KeyDigest {
            key64: Base64Key(key),
            digest: digest.map(HexDigest),
        };
        Ok(DigestsPage {
            changes: digests.into_iter().map(change).collect(),
            next: position.seal(&self.follow.bucket, &self.follow.prefix),
            reset,
            copying: matches!(position.phase, FeedPhase::Copying(_)),
            caught_up: position.phase == FeedPhase::CaughtUp,
        })
    }

    /// Checks for changes repeatedly, until there is a page to return or the long poll ends.
    async fn next_stride(&mut self, patience: &Patience) -> Result<Stride, FollowError> {
        loop {
            if let (false, Standpoint::At(position)) = (self.wait(patience).await, &self.standpoint)
            {
                return Ok(Stride { resume: self.resume, ..Stride::empty(position.clone()) });
            }
            let stride = self.step().await?;
            self.standpoint = Standpoint::At(stride.position.clone());
            self.resume = stride.resume;
            if stride.is_due || stride.has_keys() || patience.is_over() {
                self.is_stream = true;
                return Ok(stride);
            }
        }
    }

    /// Waits until there may be new changes. Returns false if the long poll ends first.
    async fn wait(&self, patience: &Patience) -> bool {
        let (Resume::OnNews(seen) | Resume::Soon(seen)) = self.resume else { return true };
        tokio::select! {
            biased;
            () = self.hub.news.wait_for(|news| *news != seen) => true,
            () = sleep(TRY_AGAIN), if matches!(self.resume, Resume::Soon(_)) => true,
            () = patience.end() => false,
        }
    }

    /// Checks for changes once, but retries if an epoch change got in the way. If the reader's position is no longer
    /// valid, restarts the feed from the beginning.
    async fn step(&mut self) -> Result<Stride, FollowError> {
        let deadline = Instant::now() + self.follow.timeout;
        loop {
            let layout = self.changes.layout.serving()?;
            let stride = self.step_in(&layout, deadline).await;
            let may_start_over =
                self.changes.layout.is_past(&layout.stamp) && Instant::now() < deadline;
            match stride {
                Ok(Some(stride)) if !(may_start_over && is_blocked(&stride)) => return Ok(stride),
                Err(error) if !may_start_over => return Err(error),
                // Retry in the new epoch before resetting the reader. The position may have seemed invalid only because
                // this node's cluster state was outdated.
                _ if may_start_over => {}
                _ => self.standpoint = Standpoint::Beginning,
            }
        }
    }

    /// Checks for changes under one layout. `None` if the reader's position is no longer valid.
    async fn step_in(
        &mut self,
        layout: &Layout,
        deadline: Instant,
    ) -> Result<Option<Stride>, FollowError> {
        let hub = Arc::clone(&self.hub);
        let changes = Arc::clone(&self.changes);
        let asking = hub.asking(&changes, layout, deadline);
        if let Standpoint::At(position) = &mut self.standpoint
            && !asking.confirm(&mut position.witnesses).await
        {
            self.rest = None;
            return Ok(None);
        }
        let mut stride = self.step_from_standpoint(&asking).await?;
        changes.layout.refuse_reads_of(&self.follow.bucket)?;
        stride.iter_mut().for_each(|stride| asking.renew(&mut stride.position.witnesses));
        Ok(stride)
    }

    async fn step_from_standpoint(
        &mut self,
        asking: &Asking<'_>,
    ) -> Result<Option<Stride>, FollowError> {
        let layout = asking.layout;
        let deadline = asking.terms.deadline;
        let origin = match self.audience == Audience::KeyWait && asking.is_exact() {
            true => FeedOrigin::of(&layout.state, &self.follow.bucket),
            false => origin_of(layout, &self.follow.bucket)?,
        };
        let (position, reset) = match &self.standpoint {
            Standpoint::At(position) if position.origin == origin => (position.clone(), false),
            other => {
                let stamps = asking.present_stamps().await?;
                let phase = FeedPhase::CaughtUp;
                let witnesses = Witnesses::new();
                let position = FeedPosition { origin, stamps, phase, witnesses };
                if matches!(other, Standpoint::Now) {
                    return Ok(Some(Stride::empty(position)));
                }
                (position, true)
            }
        };
        if !reset && !matches!(position.phase, FeedPhase::Copying(_)) {
            return self.read_on(layout, position, deadline).await;
        }
        let mut stride = Stride { reset, is_due: true, ..Stride::empty(position) };
        if self.audience == Audience::Site {
            let copied = asking.copy_digests(self.follow.limit, &mut stride.position).await?;
            return Ok(copied.map(|digests| Stride { digests, ..stride }));
        }
        let copied = asking.copy(&self.follow, &mut stride.position).await?;
        Ok(copied.map(|changes| Stride { changes, ..stride }))
    }

    /// Takes the reader's next page from the previous round's leftovers, or from a new round. `None` if the position is
    /// no longer valid.
    async fn read_on(
        &mut self,
        layout: &Layout,
        position: FeedPosition,
        deadline: Instant,
    ) -> Result<Option<Stride>, FollowError> {
        let Follow { prefix, limit, .. } = &self.follow;
        let shared = match self.rest.take() {
            Some(shared) => shared,
            None => {
                let most_keys = if self.is_stream { MAX_KEYS } else { *limit };
                let ask = RoundAsk {
                    stamps: position.stamps.clone(),
                    prefix: prefix.clone(),
                    most_keys,
                    with_values: self.follow.with_values,
                    deadline,
                };
                let round = timeout_at(deadline + REPORT_MARGIN, self.hub.round(ask)).await;
                round.ok().flatten().ok_or(FollowError::NoMajority)??
            }
        };
        let finished = match shared {
            SharedRound::Lists(finished) => finished,
            SharedRound::Log(round) => return Ok(self.stride_in_log(round, position)),
        };
        let wanted = if self.audience == Audience::Site { Wanted::Keys } else { Wanted::Values };
        let page = finished.round.page(&position.stamps, prefix, wanted, *limit);
        let Some(mut page) = page.filter(|_| finished.origin == position.origin) else {
            return Ok(None);
        };
        // Only a node that is down could prove the position. A site copies instead of waiting for that node.
        if wanted == Wanted::Keys && page.is_undecided && finished.has_all_lists {
            return Ok(None);
        }
        // Return a key's read error only once there are no readable keys left to deliver.
        if let Some(key) = page.unread.as_ref().filter(|_| page.keys.is_empty() && !page.has_more) {
            finished.reads[key].clone()?;
        }
        let mut changes = Vec::new();
        let mut digests = Vec::new();
        for key in &page.keys {
            match wanted {
                Wanted::Values => changes.push(finished.reads[key].clone()?),
                Wanted::Keys => digests.push((key.clone(), finished.round.keys[key].digest())),
            }
        }
        let listed = || layout.state.nodes.iter().chain(layout.state.joining());
        page.stamps
            .0
            .retain(|disk, _| listed().any(|node| DiskId::from(node.incarnation) == *disk));
        let phase = if page.caught_up { FeedPhase::CaughtUp } else { FeedPhase::Behind };
        let resume = match () {
            () if page.has_more => Resume::AtOnce,
            () if page.is_stuck || !page.caught_up || !finished.has_all_lists => {
                Resume::Soon(finished.news)
            }
            () => Resume::OnNews(finished.news),
        };
        let is_due = phase != position.phase && !page.has_more;
        self.rest = page.is_full.then_some(SharedRound::Lists(finished));
        let position = FeedPosition { stamps: page.stamps, phase, ..position };
        Ok(Some(Stride { changes, digests, is_due, resume, ..Stride::empty(position) }))
    }

    /// Takes the reader's next page from a round of an exact bucket. `None` if the position is no longer valid.
    fn stride_in_log(&mut self, round: Arc<LogRound>, from: FeedPosition) -> Option<Stride> {
        let page = round.page(from.stamps.revision(), &self.follow.prefix, self.follow.limit);
        let LogPage { changes, read_to, has_more, is_full } =
            page.filter(|_| round.origin == from.origin)?;
        let (phase, resume) = match has_more {
            true => (FeedPhase::Behind, Resume::AtOnce),
            false => (FeedPhase::CaughtUp, Resume::OnNews(round.news)),
        };
        let revision = (!has_more && round.snapshot == read_to).then_some(read_to);
        self.rest = is_full.then_some(SharedRound::Log(round));
        let is_due = phase != from.phase && !has_more;
        let position = FeedPosition { stamps: Stamps::at_revision(read_to), phase, ..from };
        Some(Stride { changes, revision, is_due, resume, ..Stride::empty(position) })
    }
}

/// Whether a step found nothing because too few nodes responded.
fn is_blocked(stride: &Stride) -> bool {
    let is_behind = stride.position.phase == FeedPhase::Behind;
    !stride.has_keys() && is_behind && matches!(stride.resume, Resume::Soon(_))
}
