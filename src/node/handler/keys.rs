//! Handles coordinators' requests about keys: reads, turns, merges and forwarded writes.
//!
//! The requests of a batch are handled together: one pass over the disk, and one commit. None of them waits for a turn
//! or for memory, because that would block the others. Instead the response tells the coordinator to retry that key
//! alone.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::Node;
use crate::coordinator::WriteOutcome;
use crate::coordinator::fetched::{comparable_digest, heads_of};
use crate::layout::Place;
use crate::memory::Growing;
use crate::operation::{Freshness, RequestOptions, Write};
use crate::peers::calls::CallTerms;
use starling_peer::messages::{
    Answer, Carried, ExtendedMint, ForwardedWrite, Mint, Minted, Part, Refusal, Reply, Request,
};
use starling_protocol::causality::{DecodeError, Record, Summary};
use starling_protocol::document::WriteKind;
use starling_types::{KeyPath, Lifespan, NodeId, RequestId};

/// The approximate limit for the records in the response to a batch.
const MAX_RECORD_BYTES: usize = 1 << 20;

/// The timeout of the local read that accompanies a turn, in case the disk hangs.
const READ_TIMEOUT: Duration = Duration::from_millis(100);

/// Requests of one kind, each with its position in the batch.
struct OfKind<T> {
    positions: Vec<usize>,
    asked: Vec<T>,
}

impl<T> OfKind<T> {
    fn new() -> Self {
        Self { positions: Vec::new(), asked: Vec::new() }
    }

    fn push(&mut self, position: usize, asked: T) {
        self.positions.push(position);
        self.asked.push(asked);
    }
}

/// The requests of a batch, by kind.
struct SortedBatch {
    merges: OfKind<(Place, Carried)>,
    /// Reads of heads and of digests.
    reads: OfKind<(Place, Part)>,
    records: OfKind<Place>,
    turns: OfKind<Place>,
    writes: OfKind<Request>,
}

impl Node {
    /// Handles each request of a batch. Requests that were already rejected keep their error.
    pub(super) async fn answer_batch(
        self: &Arc<Self>,
        requests: impl Iterator<Item = Result<Request, Refusal>>,
        from: &NodeId,
        terms: &CallTerms,
    ) -> Vec<Reply> {
        let mut sorted = SortedBatch {
            merges: OfKind::new(),
            reads: OfKind::new(),
            records: OfKind::new(),
            turns: OfKind::new(),
            writes: OfKind::new(),
        };
        let sort = |(position, request): (usize, Result<Request, Refusal>)| {
            let refused = request.and_then(|request| self.sort(&mut sorted, position, request));
            Err(refused.err().unwrap_or(Refusal::Malformed))
        };
        let mut replies: Vec<Reply> = requests.enumerate().map(sort).collect();
        let SortedBatch { merges, reads, records, turns, writes } = sorted;
        let (merged, read, whole, given, written) = tokio::join!(
            self.answer_merges(merges.asked, from, terms),
            self.answer_reads(reads.asked, terms),
            self.answer_records(&records.asked, terms),
            self.answer_turns(turns.asked, terms),
            self.answer_writes(writes.asked, terms),
        );
        for (positions, answers) in [
            (merges.positions, merged),
            (reads.positions, read),
            (records.positions, whole),
            (turns.positions, given),
            (writes.positions, written),
        ] {
            positions.into_iter().zip(answers).for_each(|(at, reply)| replies[at] = reply);
        }
        replies
    }

    fn sort(&self, sorted: &mut SortedBatch, at: usize, request: Request) -> Result<(), Refusal> {
        let place = |path, table| self.layout.place(path, table);
        match request {
            Request::Merge { path, table, record, .. } => {
                sorted.merges.push(at, (place(path, table)?, record));
            }
            Request::Read { path, table, part: Part::Record, hinted: false } => {
                sorted.records.push(at, place(path, table)?);
            }
            Request::Read {
                path,
                table,
                part: part @ (Part::Heads | Part::Digest),
                hinted: false,
            } => {
                sorted.reads.push(at, (place(path, table)?, part));
            }
            Request::Turn { path, table, is_over: false } => {
                sorted.turns.push(at, place(path, table)?)
            }
            write @ (Request::Write(_) | Request::Mint(_) | Request::MintExtended(_)) => {
                sorted.writes.push(at, write)
            }
            _ => return Err(Refusal::Malformed),
        }
        Ok(())
    }

    /// Reads a key from this node's replica.
    pub(super) async fn answer_read(&self, place: &Place, part: Part, terms: &CallTerms) -> Reply {
        let at = &terms.at;
        match part {
            Part::Record => self.answer_record(place, terms).await,
            Part::Outline => {
                let (record, _) = self.replica.read(at, place, Record::from_stored_bytes).await?;
                Ok(outline_of(&record))
            }
            Part::Heads | Part::Digest => {
                Ok(part_of(&self.replica.read(at, place, summary).await?.0, part))
            }
        }
    }

    /// Responds with a whole record. Waits for the memory budget first, because peers may request many large records at
    /// once.
    async fn answer_record(&self, place: &Place, terms: &CallTerms) -> Reply {
        let (mut share, room) = (Growing::default(), &self.runtime.memory.peers);
        loop {
            share.begin();
            let (record, purge) = self.replica.read(&terms.at, place, checked).await?;
            if share.has_room(room, record.as_ref().map_or(0, Bytes::len)) {
                return Ok(Answer::Record(record, purge));
            }
            drop(record);
            if !Box::pin(share.wait(room, terms.deadline)).await {
                return Err(Refusal::TooLate);
            }
        }
    }

    /// Answers with the hints that this node keeps for a key.
    pub(super) async fn answer_hinted(&self, path: &KeyPath, part: Part) -> Reply {
        let (record, purge) = self.hint_store.record(path).await?;
        Ok(match part {
            Part::Record => {
                Answer::Record((!record.is_absent()).then(|| record.to_stored_bytes()), purge)
            }
            Part::Outline => outline_of(&record),
            Part::Heads | Part::Digest => part_of(&Summary::from(&record), part),
        })
    }

    async fn answer_reads(&self, reads: Vec<(Place, Part)>, terms: &CallTerms) -> Vec<Reply> {
        let (places, parts): (Vec<Place>, Vec<Part>) = reads.into_iter().unzip();
        let read = self.replica.read_many(&terms.at, &places, usize::MAX, summary).await;
        let mut replies = Vec::with_capacity(read.len());
        for ((place, part), summary) in places.iter().zip(parts).zip(read) {
            replies.push(match summary {
                Some(summary) => Ok(part_of(&summary, part)),
                None => self.answer_read(place, part, terms).await,
            });
        }
        replies
    }

    /// Sends as many records as fit into one answer. The coordinator checks them, and asks again for a damaged one.
    async fn answer_records(&self, places: &[Place], terms: &CallTerms) -> Vec<Reply> {
        let numbers = places.iter().map(|place| self.replica.vnodes.purge_number(place.vnode));
        let numbers: Vec<_> = numbers.collect();
        let read =
            self.replica.read_many(&terms.at, places, MAX_RECORD_BYTES, |it| Ok(Some(it))).await;
        let reply = |(record, purge): (Option<_>, _)| {
            Ok(Answer::Record(record.ok_or(Refusal::TooLate)?, purge))
        };
        read.into_iter().zip(numbers).map(reply).collect()
    }

    /// Waits for a write's turn, and then returns the local heads. With `is_over`, ends the turn instead.
    pub(super) async fn answer_turn(
        &self,
        place: &Place,
        is_over: bool,
        terms: &CallTerms,
    ) -> Reply {
        let (writer, turns) =
            (terms.request_id.as_ref().ok_or(Refusal::Malformed)?, &self.replica.turns);
        if is_over {
            turns.end(&place.path, Some(writer));
            return Ok(Answer::Turn(None));
        }
        if !turns.take_now(&place.path, writer)
            && !Box::pin(turns.take(&place.path, writer, terms.deadline)).await
        {
            return Err(Refusal::TooLate);
        }
        let read = timeout(READ_TIMEOUT, self.replica.read(&terms.at, place, summary)).await;
        let read = read.unwrap_or(Err(Refusal::TooLate));
        Ok(Answer::Turn(Some(read.map(|(summary, _)| heads_of(&summary)))))
    }

    /// Grants a write turn for each key whose turn is free, without waiting for the other keys.
    async fn answer_turns(&self, mut places: Vec<Place>, terms: &CallTerms) -> Vec<Reply> {
        let Some(writer) = &terms.request_id else { return Vec::new() };
        let mut given = Vec::with_capacity(places.len());
        places.retain(|place| {
            given.push(self.replica.turns.take_now(&place.path, writer));
            given.last() == Some(&true)
        });
        let read = self.replica.read_many(&terms.at, &places, usize::MAX, summary);
        let mut read = timeout(READ_TIMEOUT, read).await.unwrap_or_default().into_iter();
        let mut heads = || read.next().flatten().map(|it| heads_of(&it)).ok_or(Refusal::TooLate);
        given.into_iter().map(|is_given| Ok(Answer::Turn(is_given.then(&mut heads)))).collect()
    }

    /// Merges records in one commit, and ends the turns of their writes.
    async fn answer_merges(
        &self,
        records: Vec<(Place, Carried)>,
        from: &NodeId,
        terms: &CallTerms,
    ) -> Vec<Reply> {
        let merged = self.replica.merge_many(&terms.at, records, from, terms.deadline).await;
        let reply = |(path, merged): (KeyPath, Result<_, Refusal>)| {
            self.replica.turns.end(&path, terms.request_id.as_ref());
            merged.map(|_| Answer::Merged(None))
        };
        merged.into_iter().map(reply).collect()
    }

    /// Coordinates writes that another node has forwarded.
    pub(super) async fn answer_writes(
        &self,
        requests: Vec<Request>,
        terms: &CallTerms,
    ) -> Vec<Reply> {
        let mut writes = Vec::with_capacity(requests.len());
        // For each request: whether it is a `Mint`, or why it is refused.
        let take = |request: Request| {
            let is_mint = !matches!(request, Request::Write(_));
            writes.push(self.forwarded_write(request, terms)?);
            Ok(is_mint)
        };
        let taken: Vec<Result<bool, Refusal>> = requests.into_iter().map(take).collect();
        let mut outcomes = self.coordinator.write_forwarded(&terms.at, writes).await.into_iter();
        let reply = |taken: Result<bool, Refusal>| {
            let is_mint = taken?;
            Ok(answer_of(outcomes.next().expect("each write has an outcome")?, is_mint))
        };
        taken.into_iter().map(reply).collect()
    }

    /// Converts a forwarded request to a `Write`. Rejects the request if its deadline has passed by this node's clock.
    /// The client may have given up and written a newer value, which the late write could overwrite.
    fn forwarded_write(&self, request: Request, terms: &CallTerms) -> Result<Write, Refusal> {
        let (request, kind, sender, session) = match request {
            Request::MintExtended(extended) => {
                let ExtendedMint { mint, kind, sender, session } = *extended;
                (Request::Mint(Box::new(mint)), kind, sender, session.map(Arc::new))
            }
            other => (other, WriteKind::Whole, None, None),
        };
        let (write, intent, lifespan, deadline) = match request {
            Request::Write(write) => (*write, None, Lifespan::default(), terms.deadline),
            Request::Mint(mint) => {
                let Mint { write, intent, lifespan, deadline_ms } = *mint;
                let now_ms = self.runtime.shared_ms();
                let left = Duration::from_millis(deadline_ms.saturating_sub(now_ms));
                if left.is_zero() {
                    return Err(Refusal::LateByClock(now_ms));
                }
                (write, intent, lifespan, terms.deadline.min(Instant::now() + left))
            }
            _ => return Err(Refusal::Malformed),
        };
        if self.runtime.was_paused() {
            return Err(Refusal::TooLate);
        }
        let ForwardedWrite { mutation, level, sloppy, .. } = write;
        let drawn = || RequestId::from_random(self.runtime.random.u128());
        let request_id = terms.request_id.clone().unwrap_or_else(drawn);
        let freshness = Freshness { session, ..Freshness::default() };
        let terms = RequestOptions {
            level: Some(level),
            sloppy: Some(sloppy),
            deadline,
            request_id,
            freshness,
        };
        Ok(Write { mutation, kind, intent, sender, lifespan, terms })
    }
}

fn summary(stored: Bytes) -> Result<Summary, DecodeError> {
    Summary::from_stored_bytes(&stored)
}

/// Returns a stored record unchanged, after checking it for damage.
fn checked(stored: Bytes) -> Result<Option<Bytes>, DecodeError> {
    Summary::from_stored_bytes(&stored).map(|_| Some(stored))
}

/// The answer with the heads of a record, or with its digest.
fn part_of(summary: &Summary, part: Part) -> Answer {
    match part {
        Part::Digest => Answer::Digest(comparable_digest(summary)),
        _ => Answer::Heads(heads_of(summary)),
    }
}

/// The answer with a record, but without the bodies.
fn outline_of(record: &Record) -> Answer {
    let (bare, lengths) = record.without_bodies();
    Answer::Outline((!record.is_absent()).then(|| (bare.to_stored_bytes(), lengths)))
}

fn answer_of(mut outcome: WriteOutcome, is_mint: bool) -> Answer {
    if !is_mint {
        return Answer::Written(Box::new(outcome));
    }
    let is_replay = outcome.as_ref().is_ok_and(|answer| answer.is_replay);
    let expires_ms = outcome.as_ref().ok().and_then(|answer| answer.expires_ms);
    let counters = outcome.as_mut().map(|it| std::mem::take(&mut it.counters)).unwrap_or_default();
    let session = outcome.as_mut().ok().and_then(|answer| answer.session.take());
    let minted = Box::new(Minted { outcome, is_replay, expires_ms });
    if counters.is_empty() && session.is_none() {
        Answer::Minted(minted)
    } else {
        Answer::MintedExtended(minted, counters, session)
    }
}
