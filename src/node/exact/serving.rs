//! Responds to requests about exact buckets, from other nodes and from this one.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::running::{MemberEvent, RunningMember};
use super::stored::PAGE_BYTES;
use super::tidying::TIDIED_AT_ONCE;
use super::{Exact, holders, peer_with};
use crate::layout::Layout;
use crate::memory::{Growing, SMALL_BYTES};
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{
    ExactAnswer, ExactAsk, ExactPage, ExactQuery, ExactRequest, IndexPageEnd, IndexRange,
    QueriedKeys, Refusal, Relayed,
};
use starling_protocol::exact::{Dated, KeyState, MemberId, Work};
use starling_protocol::operation::Acks;
use starling_storage::ScanLimit;
use starling_types::Key;

/// The most expired values that a read removes with one command.
pub(super) const MAX_EXPIRED: usize = 1_000;

impl Exact {
    /// Responds to a node that works with the same cluster state.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        ExactRequest { bucket, ask }: ExactRequest,
        terms: &CallOptions,
    ) -> Result<ExactAnswer, Refusal> {
        let layout = self.layout.serving_at(&terms.at)?;
        let member = self.member(&layout, &bucket);
        if let ExactAsk::Survey(applicant) = ask {
            if let Some((member, id)) = member.zip(applicant) {
                member.notify(MemberEvent::Applicant(id));
            }
            let report = timeout_at(terms.deadline, self.seat_report(&layout, &bucket)).await;
            return Ok(ExactAnswer::of_seat(
                report.ok().and_then(Result::ok).ok_or(Refusal::NotServing)?,
            ));
        }
        let Some(member) = member else { return Ok(ExactAnswer::Elsewhere(None)) };
        let late = match ask {
            ExactAsk::Transact(_) | ExactAsk::Relay(Relayed::Transact(_)) => ExactAnswer::Undecided,
            _ => ExactAnswer::Elsewhere(None),
        };
        let answering = self.answer_as(&layout, &member, ask, terms);
        Ok(timeout_at(terms.deadline, answering).await.unwrap_or(late))
    }

    async fn answer_as(
        &self,
        layout: &Layout,
        member: &RunningMember,
        ask: ExactAsk,
        terms: &CallOptions,
    ) -> ExactAnswer {
        let done = match ask {
            ExactAsk::Packet(packet) => {
                member.notify(MemberEvent::Packet(packet));
                Some(ExactAnswer::Taken)
            }
            ExactAsk::Transact(transaction) => Some(member.transact(transaction).await),
            ExactAsk::Read(query) => self.read_as_leader(layout, member, &query, terms).await,
            ExactAsk::ReadStale(query) => {
                let now_ms = self.runtime.shared_ms();
                self.read_within_memory(member, &query, now_ms, terms).await.map(ExactAnswer::Found)
            }
            ExactAsk::Relay(relayed) => Box::pin(self.relay(layout, member, relayed, terms)).await,
            ExactAsk::Copy(to, cursor) => self.copy_page(member, to, cursor, None).await,
            ExactAsk::CopyOver(to, cursor, held) => {
                self.copy_page(member, to, cursor, Some(held)).await
            }
            ExactAsk::Wait(revision) => {
                member
                    .view
                    .wait_for(|view| view.head.revision > revision || view.end.is_some())
                    .await;
                member.view.borrow().end.is_none().then_some(ExactAnswer::Taken)
            }
            ExactAsk::Survey(_) => None,
        };
        done.unwrap_or(ExactAnswer::Elsewhere(None))
    }

    /// Relays a request to this member's leader. A relayed request is never relayed again, so it can't loop.
    async fn relay(
        &self,
        layout: &Layout,
        member: &RunningMember,
        relayed: Relayed,
        terms: &CallOptions,
    ) -> Option<ExactAnswer> {
        let leader: MemberId = member.view.borrow().leader?;
        let peer = peer_with(layout, leader.disk()).filter(|peer| layout.is_up(peer))?;
        let is_write = matches!(relayed, Relayed::Transact(_));
        let request = ExactRequest { bucket: member.bucket.clone(), ask: relayed.into() };
        match self.call_for(layout, peer, request, terms.deadline, terms.request_id.clone()).await {
            Ok(answer) => Some(answer),
            Err(failure) => (is_write && !failure.is_unbegun()).then_some(ExactAnswer::Undecided),
        }
    }

    /// Reads after a majority has confirmed that this member still leads. Expired values are first removed through the
    /// log, so that a later leader with a slower clock can't show them again.
    async fn read_as_leader(
        &self,
        layout: &Layout,
        member: &RunningMember,
        query: &ExactQuery,
        terms: &CallOptions,
    ) -> Option<ExactAnswer> {
        let now_ms = self.runtime.shared_ms();
        let is_trusted = self.runtime.instruments.has(PlantedBug::LeaderReadsAlone)
            && member.view.borrow().leader == Some(member.id);
        let mut shortened: Option<(ExactQuery, Bytes)> = None;
        loop {
            let query = shortened.as_ref().map_or(query, |(shorter, _)| shorter);
            if !is_trusted {
                let (reader, confirmed) = oneshot::channel();
                member.notify(MemberEvent::Confirm(reader));
                let index = match confirmed.await.ok()? {
                    Ok(index) => index,
                    Err(leader) => return Some(ExactAnswer::Elsewhere(leader)),
                };
                member
                    .view
                    .wait_for(|view| view.head.applied.index >= index || view.end.is_some())
                    .await;
            }
            let mut page = self.read_within_memory(member, query, now_ms, terms).await?;
            let mut expired = expired_in(&page, now_ms);
            if expired.is_empty() {
                if let Some(IndexPageEnd::Counted(_, last @ None)) = &mut page.index_end {
                    *last = shortened.map(|(_, last)| last);
                }
                // Report exactly a majority, because the leadership check waits for no further responses.
                let got = member.view.borrow().head.members.majority();
                let n = holders(layout, &member.bucket).n();
                let got = got.min(n);
                return Some(ExactAnswer::of_read(page, Acks { got, required: got, n }));
            }
            let shorter = count_ending_with(&page, query);
            drop(page);
            // Scan beyond the requested page, so that one log entry removes many expired values instead of a few.
            if matches!(query.keys, QueriedKeys::Range(..) | QueriedKeys::Indexed(_)) {
                let limit = query.limit.max(TIDIED_AT_ONCE as u32);
                let longer = ExactQuery { limit, with_bodies: false, ..query.clone() };
                expired = expired_in(&Box::pin(self.read(member, &longer, now_ms)).await?, now_ms);
            }
            expired.truncate(MAX_EXPIRED);
            matches!(member.propose(Work::Tidy(expired)).await, ExactAnswer::Taken).then_some(())?;
            shortened = shorter.or(shortened);
        }
    }

    /// Reads once there is memory for the response: many large values may be asked for at once.
    async fn read_within_memory(
        &self,
        member: &RunningMember,
        query: &ExactQuery,
        now_ms: u64,
        terms: &CallOptions,
    ) -> Option<ExactPage> {
        let room = &self.runtime.memory.peers;
        let mut share = Growing::for_page(room, memory_to_build(query), terms.deadline).await?;
        loop {
            share.begin();
            let page = self.read(member, query, now_ms).await?;
            if share.has_room(room, page.memory_bytes()) {
                return Some(page);
            }
            drop(page);
            Box::pin(share.wait(room, terms.deadline)).await.then_some(())?;
        }
    }

    /// Reads this member's state as it is; `None` if it has none, or the disk fails. A count names values that have expired
    /// at `now_ms`. The caller must judge them by the same time, or it would overlook those that the count has not named.
    async fn read(
        &self,
        member: &RunningMember,
        query: &ExactQuery,
        now_ms: u64,
    ) -> Option<ExactPage> {
        let (number, revision) = {
            let view = member.view.borrow();
            (view.copy.filter(|_| !view.differs)?, view.head.revision)
        };
        let copy = self.state_copy(member.group, number);
        let page = match &query.keys {
            QueriedKeys::One(key) => copy.key(key).await.map(|state| ExactPage {
                keys: vec![(key.clone(), state)],
                ..ExactPage::default()
            }),
            QueriedKeys::Range(range, order) => {
                let limit = ScanLimit { entries: query.limit.max(1) as usize, bytes: PAGE_BYTES };
                let values = copy.values(range, *order, limit).await;
                values.map(|(keys, has_more)| page_within_memory(keys, has_more))
            }
            QueriedKeys::Each(keys) => Box::pin(copy.each(keys)).await.map(|found| ExactPage {
                has_more: found.is_none(),
                keys: found.unwrap_or_default(),
                ..ExactPage::default()
            }),
            QueriedKeys::Indexed(range) => {
                Box::pin(copy.find(range, query.limit.max(1) as usize)).await
            }
            QueriedKeys::Counted(range) => {
                Box::pin(copy.count(range, query.limit.max(1) as usize, now_ms)).await
            }
            QueriedKeys::Changed(after, prefix) => {
                Box::pin(copy.changed(*after, prefix, query.limit as usize)).await
            }
        };
        let mut page = member.checked(number, page)?;
        let shown = match (&query.keys, &page.keys[..]) {
            (QueriedKeys::Changed(..) | QueriedKeys::Indexed(_) | QueriedKeys::Counted(_), _) => {
                None
            }
            _ if self.runtime.instruments.has(PlantedBug::RevisionTakenBeforeRead) => {
                Some(revision)
            }
            (QueriedKeys::One(_), [(_, state)]) if state.head.revision > 0 => {
                Some(state.head.revision)
            }
            // `read_to` must cover every deletion that the page shows. An absent key has no revision, and the in-memory
            // view may lag behind the disk. So read the latest revision from disk.
            _ => Some(member.checked(number, Box::pin(copy.head()).await)??.revision),
        };
        if let Some(shown) = shown {
            page.revision = revision;
            page.read_to = revision.max(shown);
        }
        if !query.with_bodies {
            let values = page.keys.iter_mut().filter_map(|(_, state)| state.value.as_mut());
            values.for_each(|value| value.body = Bytes::new());
        }
        Some(page)
    }
}

/// The memory for building a page of small values: its rows, its positions, and its keys.
pub(super) fn memory_to_build(query: &ExactQuery) -> usize {
    (query.limit as usize).saturating_mul(SMALL_BYTES).min(3 * PAGE_BYTES)
}

/// Ends a page early if its keys and metadata take much more memory than their stored bytes.
fn page_within_memory(mut keys: Vec<(Key, KeyState)>, has_more: bool) -> ExactPage {
    let count = keys.len();
    let mut bytes = 0;
    keys.retain(|(key, state)| {
        let has_room = bytes < PAGE_BYTES;
        bytes += key.memory_bytes() + state.memory_bytes();
        has_room
    });
    ExactPage { has_more: has_more || keys.len() < count, keys, ..ExactPage::default() }
}

/// The count that ends where `page` does, and that position. Without this end, each removal would bring further expired
/// values into the page, and one request would have to remove them all.
fn count_ending_with(page: &ExactPage, query: &ExactQuery) -> Option<(ExactQuery, Bytes)> {
    let (QueriedKeys::Counted(range), Some(IndexPageEnd::Counted(_, Some(last)))) =
        (&query.keys, &page.index_end)
    else {
        return None;
    };
    let positions = range.positions.read_through(last, range.order);
    let keys = QueriedKeys::Counted(IndexRange { positions, ..range.clone() });
    Some((ExactQuery { keys, ..query.clone() }, last.clone()))
}

fn expired_in(page: &ExactPage, now_ms: u64) -> Vec<Dated> {
    let expired = page.keys.iter().filter(|(_, state)| state.head.has_expired(now_ms));
    expired.filter_map(|(key, it)| Dated::of_key(key, &it.head)).collect()
}
