//! Receives the vnodes that a transition brings to this node (correctness, section 7, rules 10 to 12 and 17).
//!
//! ```text
//! prepare   the bulk copy: all records of one old replica, page by page
//! switch    the records that differ, from every old replica (`reconcile`)
//! ```
//!
//! A vnode is received from its current replicas. If a bucket's n changes, the bucket's keys come from the vnodes of
//! its old *table* (the vnodes of one replication factor). Each vnode's progress is on disk and belongs to one
//! transition. After a crash, the bulk copy goes on at its stored key. Records are merged, never overwritten.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::layout::{Layout, Peer};
use crate::peers::calls::PeerFailure;
use crate::replica::bulk::Bulk;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::runtime::runner::Report;
use crate::transfer::epochs::{EpochRounds, EpochWork};
use crate::transfer::incoming::TakenIn;
use crate::transfer::roles::is_resumed;
use crate::transfer::{Transfer, incoming};
use starling_peer::messages::{Answer, Carried, Progress, Refusal, Request};
use starling_protocol::cluster::Moves;
use starling_protocol::cluster::{TransitionId, TransitionPhase};
use starling_storage::{Batch, Syncing};
use starling_types::{KeyPath, ReplicationFactor, VnodeId};

/// How many vnodes are received at once. While clients are being served, only one is received at a time.
const VNODES_TOGETHER: usize = 4;

/// The ratio of pause time to work time under the heaviest client load. It exceeds the default of `Pace`, because a
/// transition already adds load: each write goes to more nodes.
const RESTS: u32 = 8;

/// The size limit of a page of records.
const PAGE_BYTES: usize = 1 << 20;

/// The records for one file take at most this part of `max_in_flight_bytes`, and at most [`LARGEST_FILE`].
const FILES_IN_MEMORY: usize = 2 * VNODES_TOGETHER;
const LARGEST_FILE: usize = 128 << 20;

/// The range of page sizes while clients are being served.
const PAGE_BYTES_BESIDE_CLIENTS: RangeInclusive<usize> = 64 << 10..=256 << 10;

/// How many bytes of a page are merged at once while clients are being served. Clients may wait for each merge.
const PIECE_BYTES_BESIDE_CLIENTS: RangeInclusive<usize> = 16 << 10..=64 << 10;

/// A vnode that is to be received.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub vnode: VnodeId,
    /// The replication factors (tables) of the vnodes from which data is fetched.
    pub from: Vec<ReplicationFactor>,
    /// This node already holds the vnode, so it needs no bulk copy of it. If the replica set shrinks, it still fetches
    /// any records that it lacks from the other replicas.
    is_retained: bool,
}

impl EpochWork for Transfer {
    const NAME: &'static str = "receiving";

    async fn work(self: &Arc<Self>, report: &Report) -> Option<String> {
        self.receive_all(report).await
    }
}

impl Transfer {
    /// Starts the task that receives vnodes, which runs until the node stops.
    pub(crate) fn start_receiving(self: &Arc<Self>) {
        self.runtime.run(EpochRounds::new(self, &self.layout));
    }

    /// Receives as much as possible. If work is left in this ring, returns what it waits for.
    async fn receive_all(self: &Arc<Self>, report: &Report) -> Option<String> {
        let layout = self.layout.get().expect("only a serving node receives vnodes");
        let jobs = self.jobs(&layout);
        let mut open = None;
        let mut done = 0;
        let mut left = jobs.as_slice();
        let receivers = Moves::of(&layout.state).receivers().count() as u32;
        self.incoming.receivers.store(receivers, Ordering::Relaxed);
        // Assume that clients are being served, until the first vnode shows whether they are.
        self.incoming.beside_clients.store(true, Ordering::Relaxed);
        self.reconcile_equal(&layout, &jobs).await;
        while !left.is_empty() {
            if self.runtime.phase.borrow().is_over() || self.layout.with_ring_of(&layout).is_err() {
                return Some("the next cluster state".into());
            }
            let beside_clients = self.incoming.beside_clients.load(Ordering::Relaxed);
            let most = if beside_clients { 1 } else { VNODES_TOGETHER };
            let (together, rest) = left.split_at(most.min(left.len()));
            left = rest;
            report.at(format!("{done} of {} vnodes", jobs.len()));
            done += together.len();
            let mut pace = self.receiving_pace();
            let mut failure = None;
            // A task for each vnode lets a larger machine use more processors.
            let taken = together.iter().cloned().map(|job| {
                let transfer = Arc::clone(self);
                let layout = Arc::clone(&layout);
                self.runtime
                    .tasks
                    .in_background(async move { transfer.receive(&layout, &job).await })
            });
            for (job, taken) in together.iter().zip(futures_util::future::join_all(taken).await) {
                if let Err(why) = &taken {
                    tracing::debug!(vnode = %job.vnode, %why, "a vnode can't be received yet");
                }
                let why = taken.err().map(|why| format!("{why:#}"));
                failure = failure.or_else(|| why.clone());
                // A failure in a past ring says nothing about the next transition.
                self.incoming
                    .failed(job.vnode, why.filter(|_| self.layout.with_ring_of(&layout).is_ok()));
            }
            self.incoming.beside_clients.store(pace.are_clients_served(), Ordering::Relaxed);
            // Pause after a failure too, because a failed attempt may not have paused at all.
            if failure.is_some() {
                pace.rest(0).await;
            }
            open = open.or(failure);
        }
        open
    }

    /// The vnodes that this node has to receive or reconcile in the running transition.
    fn jobs(&self, layout: &Layout) -> Vec<Job> {
        let Some(transition) = &layout.state.transition else { return Vec::new() };
        let own: BTreeSet<VnodeId> = layout.own_vnodes().into_iter().collect();
        let moved = Moves::of(&layout.state).buckets(transition);
        let to = |bucket: &starling_types::Bucket| layout.state.next_factor_of(bucket);
        let job = |vnode: VnodeId| {
            let is_retained = own.contains(&vnode);
            let before = layout.present_holders(vnode).len();
            let size = |tables: &[starling_protocol::ring::Table]| {
                let table = tables.iter().find(|table| table.factor() == vnode.table);
                table.map_or(0, |table| table.replica_count(vnode.partition))
            };
            let shrinks = size(&transition.tables) < size(&layout.state.tables)
                && !self.runtime.instruments.has(PlantedBug::ShrinkWithoutTakeIn);
            let mut from: BTreeSet<ReplicationFactor> = moved
                .iter()
                .filter(|(bucket, _)| to(bucket) == vnode.table)
                .map(|(_, from)| *from)
                .collect();
            if before > 0 && (!is_retained || shrinks) {
                from.insert(vnode.table);
            }
            (!from.is_empty()).then(|| Job { vnode, from: from.into_iter().collect(), is_retained })
        };
        layout.next_vnodes().into_iter().filter_map(job).collect()
    }

    pub(super) async fn receive(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        job: &Job,
    ) -> anyhow::Result<()> {
        let transition =
            layout.state.transition.as_ref().expect("jobs exist only during a transition");
        let by = layout.state.transition_id().expect("there is one");
        match transition.phase {
            TransitionPhase::Prepare => self.take_bulk(layout, job, by).await,
            TransitionPhase::Switch => self.reconcile_all(layout, job, by).await,
        }
    }

    /// Makes the bulk copy: one old replica's records from each source table.
    async fn take_bulk(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        job: &Job,
        by: TransitionId,
    ) -> anyhow::Result<()> {
        if self.incoming.get(job.vnode, by).has_bulk {
            return Ok(());
        }
        // Copying everything is cheaper than comparing digests, unless much of the vnode may be here already.
        let by_pages = self.incoming.touch(job.vnode)
            || !is_resumed(layout, job.vnode)
            || !self.disposal.holds_records(job.vnode).await?;
        for table in &job.from {
            // A vnode that this node already holds needs no bulk copy.
            if *table == job.vnode.table && job.is_retained {
                continue;
            }
            let after = match self.incoming.get(job.vnode, by).copied_to {
                Some((later, _)) if later > *table => continue,
                Some((same, after)) if same == *table => Some(after),
                _ => None,
            };
            self.take_bulk_of(layout, job, *table, by_pages, after).await?;
        }
        let taken = TakenIn { has_bulk: true, copied_to: None, ..self.incoming.get(job.vnode, by) };
        self.keep_taken(layout, [(job.vnode, taken)].into()).await
    }

    async fn take_bulk_of(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        job: &Job,
        table: ReplicationFactor,
        by_pages: bool,
        mut after: Option<KeyPath>,
    ) -> anyhow::Result<()> {
        let mut holders = self.old_holders(layout, job.vnode, table);
        if holders.is_empty() {
            return Ok(());
        }
        // Spread the load over all old replicas, but ask this node first if it is one, as that costs the
        // least.
        let first = job.vnode.partition.index() % holders.len();
        holders.rotate_left(first);
        holders.sort_by_key(|peer| !Arc::ptr_eq(peer, layout.this()));
        let mut failure = None;
        for peer in holders.iter().filter(|peer| peer.is_up()) {
            // The next replica goes on where one has failed.
            let taken = match by_pages {
                true => self.take_pages(layout, job.vnode, table, peer, &mut after).await,
                false => self.reconcile(layout, job.vnode, table, peer).await,
            };
            match taken {
                Ok(()) => return Ok(()),
                Err(why) => failure = Some(self.with_culprit(why, peer)),
            }
        }
        // Sort the names, so that all vnodes that wait for the same nodes report the same text.
        let down = || {
            let names: BTreeSet<&str> = holders.iter().map(|peer| peer.id.as_str()).collect();
            anyhow::anyhow!("{}", Vec::from_iter(names).join(" or "))
        };
        Err(failure.unwrap_or_else(down))
    }

    /// Names the node at which a copy from a peer has failed: that peer, or this node.
    pub(super) fn with_culprit(&self, why: anyhow::Error, peer: &Peer) -> anyhow::Error {
        let node = if why.is::<PeerFailure>() { &peer.id } else { &self.runtime.settings.id };
        why.context(node.to_string())
    }

    /// Persists the progress of vnodes.
    pub(super) async fn keep_taken(
        &self,
        layout: &Layout,
        incoming: BTreeMap<VnodeId, TakenIn>,
    ) -> anyhow::Result<()> {
        if incoming.is_empty() {
            return Ok(());
        }
        // This fsync covers all earlier commits, including the received records.
        self.commit_taken(layout, incoming, Syncing::Always).await
    }

    async fn commit_taken(
        &self,
        layout: &Layout,
        incoming: BTreeMap<VnodeId, TakenIn>,
        syncing: Syncing,
    ) -> anyhow::Result<()> {
        self.layout.with_ring_of(layout)?;
        let mut batch = Batch::default();
        incoming.iter().for_each(|(vnode, taken)| incoming::put(&mut batch, *vnode, taken));
        self.disk.commit(batch, syncing).await?;
        incoming.into_iter().for_each(|(vnode, taken)| self.incoming.set(vnode, taken));
        Ok(())
    }

    /// Creates the throttle for receiving. The more nodes receive at once, the longer each pauses for clients.
    pub(super) fn receiving_pace(self: &Arc<Self>) -> Pace {
        let streaming = &self.runtime.settings.streaming;
        let receivers = self.incoming.receivers.load(Ordering::Relaxed).max(1);
        Pace::new(&self.runtime, streaming.max_bytes_per_second)
            .resting(RESTS)
            .together_with(receivers)
            .at_least(streaming.min_bytes_per_second / u64::from(receivers))
    }

    /// Copies an old replica's records after a key, and moves that key along.
    async fn take_pages(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        table: ReplicationFactor,
        peer: &Arc<Peer>,
        after: &mut Option<KeyPath>,
    ) -> anyhow::Result<()> {
        let source = VnodeId { table, ..vnode };
        let mut pace = self.receiving_pace();
        let page_bytes = |usual| self.runtime.instruments.page_bytes(usual);
        let mut bulk = Bulk::begin(layout, vnode);
        let file_bytes =
            (self.runtime.settings.max_in_flight_bytes / FILES_IN_MEMORY).min(LARGEST_FILE);
        // `after` moves only once the records before it are stored.
        let mut fetched = after.clone();
        let mut merged_since = 0;
        loop {
            let to = Some(vnode.table);
            let max_bytes = page_bytes(match self.is_beside_clients(&pace) {
                true => pace.piece(PAGE_BYTES_BESIDE_CLIENTS),
                false => PAGE_BYTES,
            }) as u32;
            let request = Request::Page { vnode: source, after: fetched.clone(), max_bytes, to };
            let Answer::Page(page) = self.reach.ask_holder(layout, peer, request).await? else {
                return Err(PeerFailure::WrongAnswer.into());
            };
            if table == vnode.table {
                self.replica.vnodes.take_purge(layout, vnode, page.purge, page.purge).await?;
                if self.reach.must_fetch_again(layout, peer, vnode, page.purge).await? {
                    continue;
                }
            }
            let (mut records, next) = page.carried();
            fetched = next;
            if let Some(bulk) = &mut bulk {
                let bytes = bytes_of(&records);
                records = self.replica.gather(bulk, layout, records, &peer.id);
                pace.rest(bytes - bytes_of(&records)).await;
                merged_since += bytes_of(&records) as usize;
                if fetched.is_none() || bulk.memory_bytes() + merged_since >= page_bytes(file_bytes)
                {
                    let (stored, left) = self.replica.store_bulk(bulk, layout).await;
                    self.incoming.moved(stored);
                    records.extend(left);
                }
            }
            self.take_records(layout, vnode, records, peer, &mut pace).await?;
            let Some(last) = fetched.clone() else { return Ok(()) };
            if bulk.as_ref().is_none_or(|bulk| bulk.memory_bytes() == 0) {
                *after = Some(last.clone());
                merged_since = 0;
                self.keep_cursor(layout, vnode, (table, last)).await?;
            }
        }
    }

    /// Stores how far a bulk copy has got. This needs no fsync: the records before it are earlier in the log.
    async fn keep_cursor(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        cursor: (ReplicationFactor, KeyPath),
    ) -> anyhow::Result<()> {
        let Some(by) = layout.state.transition_id() else {
            return Ok(());
        };
        let taken = TakenIn { copied_to: Some(cursor), ..self.incoming.get(vnode, by) };
        self.commit_taken(layout, [(vnode, taken)].into(), Syncing::Later).await
    }

    /// Whether clients are being served, or were while the last vnodes were received.
    fn is_beside_clients(&self, pace: &Pace) -> bool {
        self.incoming.beside_clients.load(Ordering::Relaxed) || pace.are_clients_served()
    }

    /// Merges all records that were fetched from a peer, or fails. While clients are being served, merges
    /// them in pieces, with a pause after each.
    pub(super) async fn take_records(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        records: Vec<(KeyPath, Carried)>,
        peer: &Arc<Peer>,
        pace: &mut Pace,
    ) -> anyhow::Result<()> {
        let mut records = VecDeque::from(records);
        while !records.is_empty() {
            let bytes = match self.is_beside_clients(pace) {
                true => pace.piece(PIECE_BYTES_BESIDE_CLIENTS),
                false => PAGE_BYTES,
            };
            let piece = records.drain(..end_of_piece(&records, bytes)).collect();
            let bytes = self.take_piece(layout, vnode, piece, peer).await?;
            pace.rest(bytes).await;
        }
        Ok(())
    }

    /// Merges records in one batch. Returns their size in bytes.
    async fn take_piece(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        records: Vec<(KeyPath, Carried)>,
        peer: &Arc<Peer>,
    ) -> anyhow::Result<u64> {
        let bytes = bytes_of(&records);
        self.incoming.moved(bytes);
        let transition = layout.state.transition.as_ref();
        // The bulk copy needs no fsync here, because no read relies on it yet. It is fsynced before it is recorded as
        // finished.
        let syncing = match transition.map(|transition| transition.phase) {
            Some(TransitionPhase::Prepare) => Syncing::Later,
            _ => Syncing::AsConfigured,
        };
        for merged in self.reach.take_from_holder(layout, vnode, records, (&peer.id, syncing)).await
        {
            match merged {
                // A record that can't be decoded holds nothing to merge: skip it.
                Err(Refusal::Malformed) => self.runtime.metrics.alarm("malformed-record"),
                merged => merged?,
            }
        }
        Ok(bytes)
    }

    /// Whether an incoming vnode has all data of its old replicas.
    pub(crate) fn has_received(&self, layout: &Layout, vnode: VnodeId) -> bool {
        let Some(transition) = &layout.state.transition else { return true };
        let Some(job) = self.jobs(layout).into_iter().find(|job| job.vnode == vnode) else {
            return true;
        };
        let by = layout.state.transition_id().expect("there is one");
        transition.phase == TransitionPhase::Switch
            && self.open_passes(layout, &job, &self.incoming.get(vnode, by)).is_empty()
    }

    /// This node's progress on its work in the current cluster state.
    pub(crate) async fn progress(self: &Arc<Self>) -> Progress {
        let layout = self.layout.get().expect("only a serving node is asked");
        let jobs = self.jobs(&layout);
        let by = layout.state.transition_id();
        let phase = layout.state.transition.as_ref().map(|transition| transition.phase);
        let mut waiting_for = self.incoming.failures();
        let mut done = 0;
        let mut all = true;
        for job in &jobs {
            let taken =
                self.incoming.get(job.vnode, by.expect("jobs exist only during a transition"));
            let is_done = match phase {
                Some(TransitionPhase::Switch) => {
                    let open = self.open_passes(&layout, job, &taken);
                    let names = open.iter().filter(|peer| !peer.is_up());
                    waiting_for.extend(names.map(|peer| peer.id.to_string()));
                    open.is_empty() && !self.replica.vnodes.is_incomplete(job.vnode)
                }
                _ => taken.has_bulk,
            };
            done += u32::from(is_done);
            all &= is_done;
        }
        let has_dropped = self.release.has_released(&layout);
        Progress {
            has_bulk: all,
            has_passed: phase == Some(TransitionPhase::Switch) && all,
            has_dropped,
            has_hints: self.replica.hints.keeps_hints().await,
            vnodes_total: jobs.len() as u32,
            vnodes_done: done,
            bytes: self.incoming.bytes_with_earlier_runs(),
            bytes_per_second: self.incoming.rate(),
            waiting_for: waiting_for.into_iter().collect(),
        }
    }
}

fn bytes_of(records: &[(KeyPath, Carried)]) -> u64 {
    records.iter().map(|(_, carried)| carried.record.len() as u64).sum()
}

/// The number of leading records needed to reach `bytes`; at least one, unless `records` is empty.
fn end_of_piece(records: &VecDeque<(KeyPath, Carried)>, bytes: usize) -> usize {
    let mut before = 0;
    let is_within = |(_, carried): &&(KeyPath, Carried)| {
        let is_within = before < bytes;
        before += carried.record.len();
        is_within
    };
    records.iter().take_while(is_within).count()
}
