//! Repairs incomplete vnodes with the records of the other replicas (correctness, section 3, incomplete vnodes).
//!
//! Every other replica is read from beginning to end, even if it is incomplete itself. Afterwards this vnode has all
//! surviving data, and counts towards R again. Writes arrive as usual meanwhile. Records are merged, never overwritten.
//!
//! Both sides hash their records page by page, and only those that differ are sent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::layout::{Layout, Peer};
use crate::peers::calls::PeerFailure;
use crate::replica::refilled::{ReadSoFar, Refilled};
use crate::runtime::Phase;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::transfer::Refill;
use crate::transfer::source::{hash_of, page_of, records_between};
use starling_peer::messages::{Answer, Page, Refusal, Request};
use starling_protocol::cluster::Role;
use starling_protocol::merkle::packed;
use starling_storage::schema::parse_record_key;
use starling_storage::{Space, Syncing};
use starling_types::{KeyPath, VnodeId};

/// The name of the task.
pub(crate) const REFILL_TASK: &str = "mending";

/// The delay before a failed repair is retried.
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// The retry delay if only damaged keys are left. It is longer, because their other copies may be damaged too.
const RETRY_KEYS_EVERY: Duration = Duration::from_secs(10);

/// The size of one page.
const PAGE_BYTES: usize = 1 << 20;

const MORE_MISSING: &str = "more data was found missing during the repair";

/// How many records of one page were checked, and how many were fetched.
#[derive(Default)]
struct PageCounts {
    checked: usize,
    fetched: usize,
}

/// A page of this node's records.
struct OwnPage {
    keys: Vec<Bytes>,
    hashes: Vec<u64>,
    /// The last key, if more records follow.
    up_to: Option<KeyPath>,
}

struct RefillRounds {
    refill: Arc<Refill>,
    /// The last logged reason why vnodes can't be repaired.
    logged_reason: Option<String>,
    /// The numbers of vnodes and keys left after the last round; `None` until a round has finished.
    left: Option<(usize, usize)>,
}

impl Recurring for RefillRounds {
    const NAME: &'static str = REFILL_TASK;
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        let found = self.refill.runtime.due.refill.notified();
        match self.left {
            None => {}
            Some((0, 0)) => found.await,
            Some((0, _)) => drop(tokio::time::timeout(RETRY_KEYS_EVERY, found).await),
            Some(_) => tokio::time::sleep(RETRY_EVERY).await,
        }
        // A round before the node serves would do nothing, and waste the notification.
        self.refill.runtime.phase.wait_for(|phase| *phase == Phase::Serving).await;
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        // Reset first, so that the round is retried after a panic.
        self.left = None;
        let (vnodes, why) = self.refill.refill_all(report).await;
        if let Some(why) = why.as_ref().filter(|why| self.logged_reason.as_ref() != Some(*why)) {
            tracing::warn!(vnodes, why, "vnodes can't be repaired yet");
        }
        self.logged_reason = why;
        let keys = self.refill.repair_quarantined(report).await;
        self.left = Some((vnodes, keys));
        match (vnodes, keys) {
            (0, 0) => RoundOutcome::Done,
            _ => RoundOutcome::Waiting(format!(
                "other replicas of {vnodes} incomplete vnodes and {keys} damaged keys"
            )),
        }
    }
}

impl Refill {
    /// Repairs incomplete vnodes and damaged keys, now and whenever some are found, until the node
    /// stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(RefillRounds {
            refill: Arc::clone(self),
            logged_reason: None,
            left: None,
        });
    }

    /// Tries to repair every incomplete vnode. Returns how many are left, and the reason for one of them.
    async fn refill_all(self: &Arc<Self>, report: &Report) -> (usize, Option<String>) {
        let incomplete = self.replica.vnodes.incomplete();
        self.runtime.metrics.incomplete_vnodes(incomplete.len());
        if self.waits_for_folders() {
            return (
                incomplete.len(),
                Some("copied folders are still pushing their records".into()),
            );
        }
        let mut left = None;
        let mut checked = 0;
        let mut fetched = 0;
        for (done, vnode) in incomplete.iter().copied().enumerate() {
            if *self.runtime.phase.borrow() != Phase::Serving {
                break;
            }
            // It may have been handed over and dropped since the round began.
            if !self.replica.vnodes.is_incomplete(vnode) {
                continue;
            }
            let before = fetched;
            // The size of a vnode is unknown, so only the count moves within a large one.
            let mut advance = |page: PageCounts| {
                checked += page.checked;
                fetched += page.fetched;
                let counts = format!("{checked} checked, {fetched} fetched");
                let work = format!("looking for records that it lacks ({counts})");
                report.progress(&work, done, incomplete.len());
            };
            advance(PageCounts::default());
            match self.refill_vnode(vnode, &mut advance).await {
                Ok(()) => {
                    tracing::info!(%vnode, records = fetched - before, "the vnode is complete again")
                }
                Err(why) => {
                    tracing::debug!(%vnode, %why, "the vnode can't be repaired yet");
                    left = Some(why.to_string());
                }
            }
        }
        let open = self.replica.vnodes.incomplete().len();
        self.runtime.metrics.incomplete_vnodes(open);
        (open, left)
    }

    /// Whether this cluster was formed from copied data directories (*folders*), and their nodes are still handing
    /// records over to the replicas (correctness, section 11, rule 7).
    fn waits_for_folders(&self) -> bool {
        let layout = self.layout.get().expect("only a serving node repairs");
        let is_first = layout.state.layout_version.get() == 1;
        self.runtime.opened.copied_folder().is_some() && is_first && !layout.state.former.is_empty()
    }

    async fn refill_vnode(
        self: &Arc<Self>,
        vnode: VnodeId,
        advance: &mut impl FnMut(PageCounts),
    ) -> anyhow::Result<()> {
        let findings = self.replica.vnodes.findings();
        let layout = self.layout.get().expect("only a serving node repairs");
        let set = layout.replicas_of(vnode);
        let others = set.indices().filter(|replica| !set.is_here(*replica));
        let others = others.map(|replica| set.peer(replica));
        let (gone, others): (Vec<&Arc<Peer>>, Vec<_>) = others.partition(|peer| peer.is_gone());
        // If there is no other replica to read, the vnode counts as complete only if no other copy can return. Either
        // the vnode is the sole replica, or the others were lost in a forced recovery. A node that a transition has
        // declared dead is not lost: it may return if the transition is aborted.
        let is_lost = |peer: &&Arc<Peer>| {
            layout.state.node(&peer.id).is_some_and(|node| node.role == Role::Lost)
        };
        anyhow::ensure!(
            !others.is_empty() || gone.iter().all(is_lost),
            "no other replica holds it"
        );
        let mut failure = None;
        for peer in others {
            failure =
                self.receive_rest(&layout, vnode, peer, findings, advance).await.err().or(failure);
        }
        if let Some(why) = failure {
            return Err(why);
        }
        let is_complete = self.replica.vnodes.mark_complete(vnode, findings).await?;
        anyhow::ensure!(is_complete, MORE_MISSING);
        Ok(())
    }

    /// Fetches and merges what is left of one peer's vnode. `advance` is told about each page.
    async fn receive_rest(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        peer: &Arc<Peer>,
        findings: u64,
        advance: &mut impl FnMut(PageCounts),
    ) -> anyhow::Result<()> {
        let vnodes = &self.replica.vnodes;
        let mut refilled = Refilled::go_on(vnodes.refilled(vnode), layout);
        loop {
            let after = match refilled.of(peer) {
                ReadSoFar::Nothing => None,
                ReadSoFar::UpTo(key) => Some(key),
                ReadSoFar::All => return Ok(()),
            };
            let (page, own) = self.fetch_page(layout, vnode, peer, after).await?;
            if self.reach.must_fetch_again(layout, peer, vnode, page.purge).await? {
                continue;
            }
            // A dropped vnode has forgotten its promises, so the page's purge number would look like a loss.
            anyhow::ensure!(vnodes.is_incomplete(vnode), "it was dropped meanwhile");
            // The merge of a record does this too, but a page may have none.
            if page.purge > vnodes.purge_number(vnode) {
                self.replica.meet_purge_number(vnode, page.purge).await?;
            }
            let fetched = page.records.len();
            advance(PageCounts { checked: own.max(fetched), fetched });
            let (records, next) = page.carried();
            let from = (&peer.id, Syncing::AsConfigured);
            for merged in self.reach.take_from_holder(layout, vnode, records, from).await {
                match merged {
                    // A record that can't be decoded holds nothing to merge: skip it.
                    Err(Refusal::Malformed) => self.runtime.metrics.alarm("malformed-record"),
                    // The record is a leftover from a transition of its bucket. The key is in another vnode now.
                    Err(Refusal::NoReplica) if layout.has_role(vnode) => {}
                    merged => merged?,
                }
            }
            let read = next.map_or(ReadSoFar::All, ReadSoFar::UpTo);
            self.layout.with_ring_of(layout)?;
            refilled.advance(peer, read);
            anyhow::ensure!(vnodes.keep_refilled(vnode, &refilled, findings).await?, MORE_MISSING);
        }
    }

    /// Fetches a page of a peer's records that may be missing here. Also returns the number of this node's records in the
    /// page's range.
    async fn fetch_page(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        peer: &Arc<Peer>,
        after: Option<KeyPath>,
    ) -> anyhow::Result<(Page, usize)> {
        let max_bytes = self.runtime.instruments.page_bytes(PAGE_BYTES) as u32;
        let (request, up_to, own) = match self.own_page(vnode, after.as_ref(), max_bytes).await {
            Some(OwnPage { keys, hashes, up_to: end }) => {
                let known = packed(&hashes);
                let up_to = end.clone();
                (Request::PageOfOtherRecords { vnode, after, up_to, max_bytes, known }, end, keys)
            }
            None => (Request::Page { vnode, after, max_bytes, to: None }, None, Vec::new()),
        };
        let Answer::Page(mut page) = self.reach.ask_holder(layout, peer, request).await? else {
            return Err(PeerFailure::WrongAnswer.into());
        };
        page.next = page.next.or(up_to);
        let range = records_between(vnode, None, page.next.as_ref());
        Ok((page, own.partition_point(|key| range.contains(key))))
    }

    /// Hashes this node's next records. `None` if they can't be read.
    async fn own_page(
        &self,
        vnode: VnodeId,
        after: Option<&KeyPath>,
        max_bytes: u32,
    ) -> Option<OwnPage> {
        let store = &self.disk.store;
        let range = records_between(vnode, after, None);
        let page = store.scan(Space::Records, range, page_of(max_bytes)).await.ok()?;
        let up_to = match page.next {
            Some(_) => Some(parse_record_key(&page.entries.last()?.0).ok()?.1),
            None => None,
        };
        let instruments = &self.runtime.instruments;
        let hashes = page.entries.iter().map(|(key, it)| hash_of(instruments, key, it)).collect();
        Some(OwnPage {
            keys: page.entries.into_iter().map(|(key, _)| key).collect(),
            hashes,
            up_to,
        })
    }
}
