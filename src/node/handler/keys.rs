//! Handles coordinators' requests about keys: reads, turns, merges and forwarded writes.
//!
//! The requests of a bundle are handled together: one pass over the disk, and one commit. Unless the bundle may wait,
//! none of them waits for a turn or for memory, because that would block the others. Instead the response tells the
//! coordinator to retry that key alone. Likewise, the cached keys of one client don't wait long for another's disk reads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use crate::Node;
use crate::coordinator::WriteRoute;
use crate::coordinator::fetched::{comparable_digest, heads_of};
use crate::layout::{Layout, Place};
use crate::memory::Growing;
use crate::operation::{Freshness, RequestOptions, Write};
use crate::peers::calls::CallOptions;
use crate::replica::edit::{ChangeOptions, WhenFull};
use crate::replica::reading::COLD_WAIT;
use crate::replica::turns::{NoTurn, TurnKind};
use starling_peer::messages::Answer;
use starling_peer::messages::{
    Bundle, Carried, ForwardedWrite, KeyAnswer, KeyAsk, KeyReply, KeyRequest, Part, Refusal, Reply,
};
use starling_protocol::causality::{BodyLengths, DecodeError, Outline, Summary};
use starling_storage::Space;
use starling_types::{KeyPath, NodeId, PurgeNumber, RequestId};

/// The approximate limit for the records in the response to a bundle.
const MAX_RECORD_BYTES: usize = 1 << 20;

/// The outline of a record up to this size keeps its bodies. That saves a conditional GET its second read.
const OUTLINE_WITH_BODIES_BYTES: usize = 4 << 10;

/// The timeout of the local read that accompanies a turn, in case the disk hangs.
const READ_TIMEOUT: Duration = Duration::from_millis(100);

/// Requests of one kind, each with its position in the bundle.
type OfKind<T> = Vec<(usize, T)>;

impl Node {
    /// Returns the responses in the order of the requests.
    pub(super) async fn answer_bundle(
        self: &Arc<Self>,
        Bundle { requests, may_wait }: Bundle,
        from: &NodeId,
        terms: &CallOptions,
    ) -> Vec<KeyReply> {
        let count = requests.len();
        let Some(layout) = self.layout.get() else { return vec![Err(Refusal::NotServing); count] };
        let mut replies = vec![Err(Refusal::TooLate); count];
        let (mut reads, mut turns, mut merges, mut writes) = Default::default();
        let mut route = WriteRoute::LastResort;
        let mut turn_kind = TurnKind::Round;
        let mut when_full = WhenFull::RefusedIfItWrites;
        let is_gathered = count > 1 && requests.iter().any(|it| it.request_id.is_some());
        for (at, KeyRequest { ask, request_id }) in requests.into_iter().enumerate() {
            if matches!(ask, KeyAsk::LoneTurn { .. }) {
                turn_kind = TurnKind::Alone;
            }
            if matches!(ask, KeyAsk::Mint(_) | KeyAsk::MintAfterRead(..)) {
                route = WriteRoute::Forwarded;
            }
            // Such a request has a bundle of its own.
            if matches!(ask, KeyAsk::MergeFromReserve { .. }) {
                when_full = WhenFull::TakenFromReserve;
            }
            let sorted = match ask {
                KeyAsk::Read { path, table, part } => {
                    layout.place(path, table).map(|it| add(&mut reads, at, count, (it, part)))
                }
                KeyAsk::Turn { path, is_over: true, .. } => {
                    self.replica.turns.end([&path], terms.request_id.as_ref());
                    replies[at] = Ok(KeyAnswer::Turn(None));
                    Ok(())
                }
                KeyAsk::Turn { .. } | KeyAsk::LoneTurn { .. } if layout.this().health.is_sick() => {
                    Err(Refusal::Sick(layout.this().health.notice()))
                }
                KeyAsk::Turn { path, table, .. } | KeyAsk::LoneTurn { path, table } => {
                    layout.place(path, table).map(|it| add(&mut turns, at, count, it))
                }
                KeyAsk::Merge { path, table, record }
                | KeyAsk::MergeFromReserve { path, table, record } => {
                    layout.place(path, table).map(|it| add(&mut merges, at, count, (it, record)))
                }
                KeyAsk::Mint(forwarded) | KeyAsk::MintAsLastResort(forwarded) => {
                    let write = self.forwarded_write(*forwarded, request_id, terms);
                    write.map(|write| add(&mut writes, at, count, (write, None)))
                }
                KeyAsk::MintAfterRead(forwarded, probed) => {
                    let write = self.forwarded_write(*forwarded, request_id, terms);
                    write.map(|write| add(&mut writes, at, count, (write, Some(probed))))
                }
            };
            sorted.unwrap_or_else(|refusal| replies[at] = Err(refusal));
        }
        // A bundle has turns and reads, or one of the other kinds.
        if !turns.is_empty() {
            let waits_as = may_wait.then_some(turn_kind);
            turns = self.give_turns(turns, waits_as, terms, &mut replies).await;
        }
        if !turns.is_empty() || !(reads.is_empty() || may_wait) {
            let patience = is_gathered.then(|| patience_of(&layout, from)).flatten();
            self.read_together(&turns, &mut reads, patience, terms, &mut replies).await;
        }
        if !reads.is_empty() {
            self.read_singly(reads, terms, &mut replies).await;
        }
        if !merges.is_empty() {
            Box::pin(self.answer_merges(merges, when_full, from, terms, &mut replies)).await;
        }
        if !writes.is_empty() {
            let (positions, writes): (Vec<usize>, Vec<_>) = writes.into_iter().unzip();
            let outcomes =
                Box::pin(self.coordinator.write_forwarded(&terms.at, writes, route)).await;
            for (at, outcome) in positions.into_iter().zip(outcomes) {
                replies[at] = outcome.map(|outcome| KeyAnswer::Minted(Box::new(outcome.into())));
            }
        }
        replies
    }

    /// Reads the heads for turns and the records for reads, in one pass. Leaves in `reads` the keys that need more than a
    /// look-up. The coordinator checks whole records itself, and asks again for one that is damaged or did not fit.
    async fn read_together(
        &self,
        turns: &OfKind<Place>,
        reads: &mut OfKind<(Place, Part)>,
        patience: Option<Duration>,
        terms: &CallOptions,
        replies: &mut [KeyReply],
    ) {
        let mut share = Growing::default();
        let mut bytes = 0;
        let answer = |index: usize, stored: Option<Bytes>, purge| {
            let Some(index) = index.checked_sub(turns.len()) else {
                if let Ok(summary) = summary_of(stored) {
                    replies[turns[index].0] = Ok(KeyAnswer::Turn(Some(Ok(heads_of(&summary)))));
                }
                return true;
            };
            let (at, (_, part)) = reads[index];
            let length = stored.as_ref().filter(|_| part == Part::Record).map_or(0, Bytes::len);
            if share.has_room(&self.runtime.memory.peers, length) {
                replies[at] = part_of(stored, part, purge).map_err(|_| Refusal::TooLate);
            }
            bytes += length;
            bytes <= MAX_RECORD_BYTES
        };
        let of_turns = turns.iter().map(|(_, place)| (Space::Outlines, place));
        let places =
            of_turns.chain(reads.iter().map(|(_, (place, part))| (space_of(*part), place)));
        let reading = self.replica.read_many(&terms.at, places, patience, answer);
        let cold = if turns.is_empty() {
            reading.await
        } else {
            timeout(READ_TIMEOUT, reading).await.unwrap_or_default()
        };
        for index in cold {
            if let Some((at, place)) = turns.get(index) {
                // Without these heads, the write could miss that of the last turn.
                self.replica.turns.end([&place.path], terms.request_id.as_ref());
                replies[*at] = Err(Refusal::Later);
            } else {
                replies[reads[index - turns.len()].0] = Err(Refusal::Later);
            }
        }
        let is_open = |at: usize| matches!(replies[at], Err(Refusal::TooLate));
        reads.retain(|(at, (_, part))| is_open(*at) && *part != Part::Record);
    }

    async fn read_singly(
        &self,
        reads: OfKind<(Place, Part)>,
        terms: &CallOptions,
        replies: &mut [KeyReply],
    ) {
        match &reads[..] {
            [(at, (place, part))] => replies[*at] = self.answer_read(place, *part, terms).await,
            several => {
                let read = several.iter().map(|(_, it)| self.answer_read(&it.0, it.1, terms));
                let read = Box::pin(join_all(read)).await;
                several.iter().zip(read).for_each(|((at, _), reply)| replies[*at] = reply);
            }
        }
    }

    /// Reads one key. A whole record waits for the memory budget, because peers may request many large records at once.
    async fn answer_read(&self, place: &Place, part: Part, terms: &CallOptions) -> KeyReply {
        let mut share = Growing::default();
        let room = &self.runtime.memory.peers;
        let decode = |stored: Bytes| {
            if part == Part::Record {
                // Only this replica can put a damaged record into quarantine.
                Summary::from_stored_bytes(&stored)?;
            }
            part_of(Some(stored), part, PurgeNumber::default()).map(Some)
        };
        loop {
            share.begin();
            match self.replica.read(&terms.at, space_of(part), place, decode).await? {
                (Some(KeyAnswer::Record(Some(record), _)), purge) => {
                    if share.has_room(room, record.len()) {
                        return Ok(KeyAnswer::Record(Some(record), purge));
                    }
                }
                (Some(answer), _) => return Ok(answer),
                (None, purge) => {
                    return part_of(None, part, purge).map_err(|_| Refusal::StoreFailed);
                }
            }
            if !Box::pin(share.wait(room, terms.deadline)).await {
                return Err(Refusal::TooLate);
            }
        }
    }

    /// Answers with the hints that this node keeps for a key.
    pub(super) async fn answer_hinted(&self, path: &KeyPath, part: Part) -> Reply {
        let (record, purge) = self.hint_store.record(path).await?;
        let stored = (!record.is_absent()).then(|| record.to_stored_bytes());
        match part_of(stored, part, purge) {
            Ok(KeyAnswer::Record(record, purge)) => Ok(Answer::Record(record, purge)),
            Ok(KeyAnswer::Outline(outline)) => Ok(Answer::Outline(outline)),
            Ok(KeyAnswer::Heads(heads)) => Ok(Answer::Heads(heads)),
            Ok(KeyAnswer::Digest(digest)) => Ok(Answer::Digest(digest)),
            _ => Err(Refusal::StoreFailed),
        }
    }

    /// Grants the turns that are free, and returns those. With `waits_as`, a single request waits for its turn.
    async fn give_turns(
        &self,
        mut asked: OfKind<Place>,
        waits_as: Option<TurnKind>,
        terms: &CallOptions,
        replies: &mut [KeyReply],
    ) -> OfKind<Place> {
        let turns = &self.replica.turns;
        let Some(writer) = &terms.request_id else { return Vec::new() };
        // The writers have long asked another replica, so each of these turns would block its key until it expires.
        if self.runtime.was_paused() {
            return Vec::new();
        }
        // A full replica stores no values, so its heads would not show the write of the last turn.
        if self.disk.refusal() == Some(Refusal::DiskFull) {
            for (at, _) in asked {
                replies[at] = Err(Refusal::DiskFull);
            }
            return Vec::new();
        }
        let mut given = turns.take_free(asked.iter().map(|(_, place)| &place.path), writer);
        if let ([(at, place)], [false], Some(turn_kind)) = (&asked[..], &given[..], waits_as) {
            let waiting = self.wait_for_turn(place, writer, turn_kind, terms.deadline);
            if let Err(refusal) = Box::pin(waiting).await {
                replies[*at] = Err(refusal);
                return Vec::new();
            }
            given[0] = true;
        }
        let mut given = given.into_iter();
        asked.retain(|(at, _)| {
            let is_given = given.next() == Some(true);
            replies[*at] = Ok(KeyAnswer::Turn(is_given.then_some(Err(Refusal::TooLate))));
            is_given
        });
        asked
    }

    /// Waits for a key's turn, unless this node steps aside first.
    async fn wait_for_turn(
        &self,
        place: &Place,
        writer: &RequestId,
        turn_kind: TurnKind,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let mut taking =
            std::pin::pin!(self.replica.turns.take(&place.path, writer, turn_kind, deadline));
        loop {
            let generation = self.runtime.generations.current();
            let notice = self.layout.get().ok_or(Refusal::NotServing)?.this().health.notice();
            if notice.slow.is_some() {
                return Err(Refusal::Sick(notice));
            }
            if let Some(taken) = generation.interrupt(&mut taking).await {
                return taken.map_err(|why| match why {
                    NoTurn::TimedOut => Refusal::TooLate,
                    NoTurn::Excess => Refusal::Later,
                });
            }
        }
    }

    /// Merges records in one commit, and ends the turns of their writes.
    async fn answer_merges(
        &self,
        merges: OfKind<(Place, Carried)>,
        when_full: WhenFull,
        from: &NodeId,
        terms: &CallOptions,
        replies: &mut [KeyReply],
    ) {
        let (positions, records): (Vec<usize>, Vec<_>) = merges.into_iter().unzip();
        let options =
            ChangeOptions { when_full, ..ChangeOptions::for_clients(terms.at, terms.deadline) };
        let merged = self.replica.merge_many(records, from, &options).await;
        self.replica.turns.end(merged.iter().map(|(path, _)| path), terms.request_id.as_ref());
        for (at, (_, merged)) in positions.into_iter().zip(merged) {
            replies[at] = merged.map(|_| KeyAnswer::Merged);
        }
    }

    /// Converts a forwarded request to a `Write`. Rejects the request if its deadline has passed by this node's clock.
    /// The client may have given up and written a newer value, which the late write could overwrite.
    fn forwarded_write(
        &self,
        forwarded: ForwardedWrite,
        request_id: Option<RequestId>,
        terms: &CallOptions,
    ) -> Result<Write, Refusal> {
        let now = Instant::now();
        let now_ms = self.runtime.shared_ms();
        let left = Duration::from_millis(forwarded.deadline_ms.saturating_sub(now_ms));
        if left.is_zero() {
            return Err(Refusal::LateByClock(now_ms));
        }
        if self.runtime.was_paused() {
            return Err(Refusal::TooLate);
        }
        let ForwardedWrite {
            mutation, level, sloppy, intent, lifespan, kind, sender, session, ..
        } = forwarded;
        let drawn = || RequestId::from_random(self.runtime.random.u128());
        let terms = RequestOptions {
            level: Some(level),
            sloppy: Some(sloppy),
            deadline: now + left.min(terms.deadline.saturating_duration_since(now)),
            request_id: request_id.or_else(|| terms.request_id.clone()).unwrap_or_else(drawn),
            freshness: Freshness { session: session.map(Arc::new), ..Freshness::default() },
        };
        Ok(Write { mutation, kind, intent, sender, lifespan, terms })
    }
}

/// How long the cached keys of a gathered bundle wait for the others. The coordinator asks for those again, which is not
/// worth it while the wait is shorter than a round trip.
fn patience_of(layout: &Layout, coordinator: &NodeId) -> Option<Duration> {
    let peer = layout.peer(coordinator)?;
    let mut round_trip = peer.latency.round_trip();
    if round_trip.is_zero() && !Arc::ptr_eq(peer, layout.this()) {
        // A node of a large cluster pings only some of its peers.
        round_trip = layout.others().map(|it| it.latency.round_trip()).max()?;
    }
    Some(round_trip.max(COLD_WAIT))
}

/// Adds the request at a position of a bundle of `count`.
fn add<T>(of_kind: &mut OfKind<T>, at: usize, count: usize, asked: T) {
    of_kind.reserve(count - at);
    of_kind.push((at, asked));
}

fn summary_of(stored: Option<Bytes>) -> Result<Summary, DecodeError> {
    stored.map_or_else(|| Ok(Summary::absent()), |stored| Outline::decode_summary(&stored))
}

/// The response with a part of a stored record. A whole record is passed on unchecked.
fn part_of(
    stored: Option<Bytes>,
    part: Part,
    purge: PurgeNumber,
) -> Result<KeyAnswer, DecodeError> {
    Ok(match part {
        Part::Record => KeyAnswer::Record(stored, purge),
        Part::Heads => KeyAnswer::Heads(heads_of(&summary_of(stored)?)),
        Part::Digest => KeyAnswer::Digest(comparable_digest(&summary_of(stored)?)),
        Part::Outline => KeyAnswer::Outline(stored.as_ref().map(outline_to_send).transpose()?),
    })
}

fn outline_to_send(stored: &Bytes) -> Result<(Bytes, BodyLengths), DecodeError> {
    let (mut outline, _) = Outline::decode(stored)?;
    if stored.len() > OUTLINE_WITH_BODIES_BYTES {
        outline = outline.bare();
    }
    Ok((outline.record.to_stored_bytes(), outline.lengths))
}

/// The space from which a part of a record is read.
const fn space_of(part: Part) -> Space {
    match part {
        Part::Record => Space::Records,
        Part::Outline | Part::Heads | Part::Digest => Space::Outlines,
    }
}
