//! Translates client requests in exact buckets into transactions and queries, and their results into responses.

mod fields;
mod freshness;
mod memory;
mod transactions;

use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until, timeout_at};
use xxhash_rust::xxh3::xxh3_128;

use self::fields::EditSources;
use super::routing::reached;
use super::{Exact, disk_of, holders, peer_with};
use crate::layout::{Layout, Peer};
use crate::memory::Share;
use crate::operation::{
    Atomic, AtomicAnswer, AtomicOperation, AtomicResult, ExactChanges, ExactRead, FindError,
    FoundPage, Get, GetAnswer, List, ListAnswer, ListError, ListedKey, ReadFreshness,
    RequestOptions, Write, WriteKind,
};
use crate::runtime::instruments::PlantedBug;
use crate::view::{
    ExplainReplica, ExplainVersion, ExplainView, GroupMemberView, GroupView, MemberRole,
};
use starling_peer::messages::{
    ExactAnswer, ExactAsk, ExactPage, ExactQuery, IndexPageEnd, IndexRange, QueriedKeys,
};
use starling_protocol::causality::{
    BodyLengths, Content, ContextToken, Intent, New, Shown, Version, VersionHead,
};
use starling_protocol::cluster::groups::token_of;
use starling_protocol::document::Counters;
use starling_protocol::exact::{
    KeyAction, KeyHead, KeyOperation, KeyState, MemberId, TransactionEnd,
};
use starling_protocol::listing::Cursor;
use starling_protocol::operation::{
    Acks, ExactFailure, OperationError, Reached, ReplicaOutcome, WriteAnswer,
};
use starling_types::dates;
use starling_types::{Bucket, GroupId, IndexName, Key, KeyPath, Level, PartitionId};

/// How soon a wait for changes asks all members again, after one of them has failed.
const WAIT_AGAIN: Duration = Duration::from_millis(500);

/// The long-poll timeout of a call for changes. An open call does not delay the member's shutdown.
const LONGEST_CALL: Duration = Duration::from_secs(30);

/// One request in one exact bucket.
struct BucketCall<'a> {
    exact: &'a Exact,
    layout: Arc<Layout>,
    bucket: &'a Bucket,
    group: GroupId,
    terms: &'a RequestOptions,
    /// Any one member may serve the request: it is a read at level `one`, or with `max_staleness`.
    is_stale: bool,
    /// The members that took part, as counted by the leader.
    acks: Option<Acks>,
    /// The memory reserved for the values that were read.
    share: Option<Share>,
    freshness: ReadFreshness,
}

impl Exact {
    /// Whether a bucket is exact in the present cluster state.
    pub(crate) fn has(&self, bucket: &Bucket) -> bool {
        self.layout.get().is_some_and(|layout| layout.state.features.exact(bucket).is_some())
    }

    fn begin<'a>(
        &'a self,
        bucket: &'a Bucket,
        terms: &'a RequestOptions,
        is_read: bool,
    ) -> Result<BucketCall<'a>, OperationError> {
        let layout = self.layout.coordinating()?;
        layout.refuse_dropping(bucket)?;
        let group = layout
            .state
            .features
            .exact(bucket)
            .ok_or_else(|| ExactFailure::NotExact(bucket.clone()))?
            .id;
        let is_one = |level| level == Level::One || level == Level::Count(NonZeroU8::MIN);
        let is_bounded = terms.freshness.max_staleness_ms.is_some();
        let is_stale = is_read && (is_bounded || terms.level.is_some_and(is_one));
        if terms.sloppy == Some(true)
            || !(is_stale || terms.level.is_none_or(|it| it == Level::Quorum))
        {
            return Err(OperationError::Level(format!(
                "bucket {bucket} is exact: writes use the level quorum, reads use quorum or one, and neither is sloppy"
            )));
        }
        Ok(BucketCall {
            exact: self,
            layout,
            bucket,
            group,
            terms,
            is_stale,
            acks: None,
            share: None,
            freshness: ReadFreshness::default(),
        })
    }

    /// Reads a key.
    pub(crate) async fn get(&self, get: &Get) -> Result<GetAnswer, OperationError> {
        let mut call = self.begin(&get.path.bucket, &get.terms, true)?;
        let mut page =
            call.query(QueriedKeys::One(get.path.key.clone()), 1, get.with_bodies).await?;
        let mut state = page.keys.pop().map(|(_, state)| state).unwrap_or_default();
        if call.has_expired(&state) {
            state = KeyState { head: KeyHead { bytes: None, ..state.head }, value: None };
        }
        let head = state.head;
        let mut answer = call.found(&get.path.key, state);
        answer.left_out_bytes = head.bytes.filter(|_| !get.with_bodies);
        let name = head.dot(call.group).filter(|_| head.is_live()).map(|dot| dot.to_string());
        match get.version.clone().filter(|asked| Some(asked) != name.as_ref()) {
            Some(version) => {
                let GetAnswer { context, reached, epoch, .. } = answer;
                Err(OperationError::VersionNotFound { version, context, reached, epoch })
            }
            None => Ok(answer),
        }
    }

    /// Writes or deletes a key.
    pub(crate) async fn write(&self, write: Write) -> Result<WriteAnswer, OperationError> {
        let bucket = write.mutation.path.bucket.clone();
        let terms = write.terms.clone();
        let operations = vec![AtomicOperation::Write(Box::new(write))];
        let answer =
            self.atomic(Atomic { bucket, operations, intent: None, account: None, terms }).await?;
        match answer.results.into_iter().next() {
            Some(AtomicResult::Wrote(wrote)) => Ok(wrote),
            Some(AtomicResult::Refused(error)) => Err(error),
            _ => Err(OperationError::KeyReused),
        }
    }

    /// Applies operations atomically.
    pub(crate) async fn atomic(&self, atomic: Atomic) -> Result<AtomicAnswer, OperationError> {
        let Atomic { bucket, operations, intent, account, terms } = atomic;
        let mut call = self.begin(&bucket, &terms, false)?;
        let intent = intent.or_else(|| intent_of_one(&operations));
        let most_bytes = self.runtime.settings.max_value_bytes as u64;
        let operations: Vec<KeyOperation> =
            operations.into_iter().map(|it| it.into_key_operation(most_bytes)).collect();
        let edits = EditSources::of(&operations);
        let is_read = |operation: &KeyOperation| matches!(operation.action, KeyAction::Get);
        let keys: Vec<(Key, bool)> =
            operations.iter().map(|it| (it.key.clone(), is_read(it))).collect();
        let is_planted = self.runtime.instruments.has(PlantedBug::ReadsKeepReceipts);
        let (end, is_replay, notes) = if keys.iter().all(|(_, is_read)| *is_read) && !is_planted {
            let end = call.read_together(operations).await?;
            self.layout.refuse_reads_of(&bucket)?;
            (end, false, Vec::new())
        } else {
            let outcome = call.transact(operations, intent, account).await?;
            if let TransactionEnd::Done(states) | TransactionEnd::Counted(states, _) = &outcome.end
            {
                let revisions = states.iter().map(|state| state.head.revision);
                call.note_seen(revisions.fold(call.seen_revision(), u64::max), None);
            }
            (outcome.end, outcome.is_replay, outcome.notes)
        };
        let mut answer = call.results(&keys, end, is_replay)?;
        if !notes.is_empty() {
            Box::pin(edits.add_reports(&self.runtime.memory, &notes, &mut answer.results)).await;
        }
        Ok(answer)
    }

    /// Counts the live keys, after all writes that began earlier. In a closed bucket the count is final.
    pub(crate) async fn count_keys(
        &self,
        bucket: &Bucket,
        terms: &RequestOptions,
    ) -> Result<u64, OperationError> {
        Ok(self.begin(bucket, terms, false)?.transact(Vec::new(), None, None).await?.keys)
    }

    /// A page of a bucket's keys, in key order, from one snapshot.
    pub(crate) async fn list(&self, list: List) -> Result<ListAnswer, ListError> {
        let selection = &list.selection;
        let now_ms = self.runtime.agreed_ms();
        let mut call = self.begin(&selection.bucket, &list.terms, true)?;
        let layout = Arc::clone(&call.layout);
        let key = &self.layout.cursor_key_of(&layout, &selection.bucket);
        let mut range = selection.range();
        if let Some(cursor) = &list.cursor
            && let Some(bound) =
                Cursor::open(cursor, (selection, None), (key, layout.state.cluster), now_ms)?.bound
        {
            range = range.left_from(bound, selection.order);
        }
        let page = call
            .query(QueriedKeys::Range(range, selection.order), list.limit, list.with_values)
            .await?;
        let next = page.keys.last().filter(|_| page.has_more).map(|(last, _)| {
            let bound = Some(selection.order.behind(last.as_bytes()));
            Cursor { made_ms: now_ms, partition: PartitionId::new(0), bound }.seal(
                (selection, None),
                key,
                layout.state.cluster,
            )
        });
        let shares = call.share.take().into_iter().collect();
        let live = page.keys.into_iter().filter(|(_, state)| !call.has_expired(state));
        let (keys, counted) = call.list_or_count(&list, live);
        Ok(ListAnswer {
            is_rounded: false,
            keys,
            counted,
            is_sorted: true,
            is_stale: call.is_stale,
            next,
            shares,
            freshness: call.freshness,
        })
    }

    /// The first keys in a range of an index, from one snapshot.
    pub(crate) async fn find(
        &self,
        list: &List,
        index: &IndexName,
        range: IndexRange,
    ) -> Result<FoundPage, FindError> {
        let terms = RequestOptions { level: None, sloppy: None, ..list.terms.clone() };
        let mut call = self.begin(&list.selection.bucket, &terms, false)?;
        let asked =
            if list.is_count { QueriedKeys::Counted(range) } else { QueriedKeys::Indexed(range) };
        let page = call.query(asked, list.limit, list.with_values).await?;
        let last = match page.index_end {
            Some(IndexPageEnd::Read(last)) => last,
            Some(IndexPageEnd::Counted(count, last)) => {
                return Ok(FoundPage { counted: count as usize, last, ..FoundPage::default() });
            }
            Some(IndexPageEnd::Failed(one, other)) => {
                return Err(FindError::Failed(index.clone(), one, other));
            }
            Some(IndexPageEnd::Building) | None => return Err(FindError::Building(index.clone())),
        };
        let (keys, counted) = call.list_or_count(list, page.keys.into_iter());
        Ok(FoundPage { keys, counted, last, shares: call.share.into_iter().collect() })
    }

    /// The keys in a list's bucket and prefix that have changed after a revision, including deleted keys.
    pub(crate) async fn changes(
        &self,
        list: &List,
        after: u64,
    ) -> Result<ExactChanges, OperationError> {
        let mut call = self.begin(&list.selection.bucket, &list.terms, false)?;
        let keys = QueriedKeys::Changed(after, Bytes::clone(&list.selection.prefix));
        let ExactPage { keys, has_more, read_to, revision, complete_after, .. } =
            call.query(keys, list.limit, list.with_values).await?;
        let keys = keys
            .into_iter()
            .map(|(key, state)| call.listed(key, state, list.with_values))
            .collect();
        let group = call.group;
        let share = call.share;
        Ok(ExactChanges { group, keys, has_more, read_to, revision, complete_after, share })
    }

    /// Waits until some member has applied a later revision than this one. False if none has by the deadline.
    pub(crate) async fn wait_for_change(
        &self,
        bucket: &Bucket,
        revision: u64,
        deadline: Instant,
    ) -> bool {
        let waiting = async {
            while let Some(layout) = self.layout.serving().ok().filter(|_| self.has(bucket)) {
                let set = holders(&layout, bucket);
                let until = deadline.min(Instant::now() + LONGEST_CALL);
                let ask = |peer| self.call(&layout, peer, bucket, ExactAsk::Wait(revision), until);
                let mut calls: FuturesUnordered<_> = set
                    .peers
                    .iter()
                    .filter(|peer| layout.is_up(peer))
                    .map(|peer| ask(&**peer))
                    .collect();
                // After a failed call, ask all members again soon: the failed member may recover while the others go
                // down.
                let mut until = until;
                while let Ok(answer) = timeout_at(until, calls.next()).await {
                    match answer {
                        Some(Ok(ExactAnswer::Taken)) => return true,
                        Some(_) => until = until.min(Instant::now() + WAIT_AGAIN),
                        None => {
                            sleep_until(until.min(Instant::now() + WAIT_AGAIN)).await;
                            break;
                        }
                    }
                }
            }
            false
        };
        timeout_at(deadline, waiting).await.unwrap_or(false)
    }

    /// Describes the members of a bucket's group for operators; `None` if no member responds.
    pub(crate) async fn group_view(&self, bucket: &Bucket) -> Option<GroupView> {
        let layout = self.layout.serving().ok()?;
        let survey = self.survey(&layout, bucket).await?;
        let head = survey.latest_head()?;
        let leads =
            |id: &MemberId| survey.report_of(id.disk()).is_some_and(|it| it.leader == Some(*id));
        let member = |id: MemberId| {
            let role = if head.members.votes(id) { MemberRole::Voter } else { MemberRole::Learner };
            let up = survey.report_of(id.disk()).is_some_and(|report| report.id == id);
            Some(GroupMemberView { node: peer_with(&layout, id.disk())?.id.clone(), role, up })
        };
        let mut members: Vec<GroupMemberView> =
            head.members.all().into_iter().filter_map(member).collect();
        members.sort_by(|one, other| one.node.cmp(&other.node));
        // If several members claim to lead, take the one with the newest log. A partitioned leader may not know that it
        // was replaced.
        let term = |id: &MemberId| survey.report_of(id.disk())?.held.as_ref().map(|held| held.last);
        let leader = head.members.all().into_iter().filter(leads).max_by_key(term);
        // Report no leader unless a majority is running. An idle leader sends no heartbeats, so it does not notice that
        // it has lost its majority.
        let runs = |id: MemberId| {
            survey.report_of(id.disk()).is_some_and(|it| it.id == id && it.member_head().is_some())
        };
        let leader = leader.filter(|_| head.members.has_majority(runs));
        let leader =
            leader.and_then(|id| peer_with(&layout, id.disk())).map(|peer| peer.id.clone());
        Some(GroupView {
            id: survey.group.id.to_string(),
            leader,
            members,
            revision: head.revision,
            keys: head.keys,
            bytes: head.bytes,
        })
    }

    /// Reports a key's state on each replica of an exact bucket.
    pub(crate) async fn explain(
        &self,
        path: &KeyPath,
        deadline: Instant,
    ) -> Result<ExplainView, OperationError> {
        let layout = self.layout.serving()?;
        let group = layout.state.features.exact(&path.bucket).map(|group| group.id);
        let query =
            ExactQuery { keys: QueriedKeys::One(path.key.clone()), limit: 1, with_bodies: false };
        let version = |(_, KeyState { head, .. }): &(Key, KeyState)| {
            let deleted = !head.is_live();
            let bytes = head.bytes.unwrap_or_default();
            let modified = dates::short_rfc3339(head.stamp.wall_ms());
            Some(ExplainVersion {
                version: head.dot(group?)?.to_string(),
                deleted,
                bytes,
                modified,
            })
        };
        let ask = async |peer: &Arc<Peer>| {
            let ask = ExactAsk::ReadStale(query.clone());
            let (reachable, versions) =
                match self.call(&layout, peer, &path.bucket, ask, deadline).await {
                    Ok(ExactAnswer::Found(page)) => {
                        (true, Some(page.keys.iter().filter_map(version).collect()))
                    }
                    answer => (answer.is_ok(), None),
                };
            let incomplete = reachable && versions.is_none();
            ExplainReplica {
                node: peer.id.clone(),
                reachable,
                incomplete,
                versions,
                leaf_hash: None,
                hints: 0,
            }
        };
        let set = holders(&layout, &path.bucket);
        let mut peers = set.peers.clone();
        peers.dedup_by_key(|peer| disk_of(peer));
        Ok(ExplainView {
            token: token_of(&layout.state, path).to_string(),
            partition: set.vnode.partition.get(),
            n: set.n(),
            replicas: join_all(peers.iter().map(ask)).await,
        })
    }
}

/// The `Intent` of a transaction that has only one write. Its `Idempotency-Key` is hashed with the written key, so that
/// it applies to that key alone, as in other buckets.
fn intent_of_one(operations: &[AtomicOperation]) -> Option<Intent> {
    let [AtomicOperation::Write(write)] = operations else {
        return None;
    };
    let Intent { key, request } = write.intent?;
    let key = xxh3_128(&[&key.to_be_bytes(), write.mutation.path.key.as_bytes()].concat());
    Some(Intent { key, request })
}

impl AtomicOperation {
    fn into_key_operation(self, most_bytes: u64) -> KeyOperation {
        let write = match self {
            Self::Read(key, conditions) => {
                return KeyOperation { key, conditions, action: KeyAction::Get };
            }
            Self::Write(write) => *write,
        };
        let mutation = write.mutation;
        let lifespan = write.lifespan;
        let mut conditions = mutation.conditions;
        conditions.extend(mutation.seen.as_condition());
        let action = match mutation.content {
            _ if write.kind == WriteKind::Touch => KeyAction::Touch(lifespan),
            Content::Value(value) if write.kind.is_edit() => {
                KeyAction::Edit { source: value.body, lifespan, most_bytes }
            }
            Content::Value(value) => KeyAction::Put(value, lifespan),
            Content::Tombstone => KeyAction::Delete,
        };
        KeyOperation { key: mutation.path.key, conditions, action }
    }
}

impl BucketCall<'_> {
    /// The result of each operation. `keys` has their keys, and whether they are reads.
    fn results(
        &mut self,
        keys: &[(Key, bool)],
        end: TransactionEnd,
        is_replay: bool,
    ) -> Result<AtomicAnswer, OperationError> {
        let mut results: Vec<AtomicResult> =
            keys.iter().map(|_| AtomicResult::NotApplied).collect();
        let mut refuse = |place: u32, result: &dyn Fn(&Key) -> AtomicResult| {
            let found = results.iter_mut().zip(keys).nth(place as usize);
            found.into_iter().for_each(|(it, (key, _))| *it = result(key));
        };
        let (states, counted) = match end {
            TransactionEnd::Done(states) => (states, Vec::new()),
            TransactionEnd::Counted(states, counted) => (states, counted),
            TransactionEnd::Refused(refused) => {
                refused
                    .iter()
                    .for_each(|(place, head)| refuse(*place, &|key| self.refused(key, head)));
                return Ok(AtomicAnswer { is_done: false, is_replay, results });
            }
            TransactionEnd::Uneditable(place, error) => {
                refuse(place, &|_| AtomicResult::Refused(error.clone().into()));
                return Ok(AtomicAnswer { is_done: false, is_replay, results });
            }
            TransactionEnd::NotUnique(place, index) => {
                refuse(place, &|_| {
                    AtomicResult::Refused(ExactFailure::NotUnique(index.clone()).into())
                });
                return Ok(AtomicAnswer { is_done: false, is_replay, results });
            }
            TransactionEnd::Unindexable(place, index) => {
                refuse(place, &|_| {
                    AtomicResult::Refused(ExactFailure::Unindexable(index.clone()).into())
                });
                return Ok(AtomicAnswer { is_done: false, is_replay, results });
            }
            TransactionEnd::IndexBuilding(index) => {
                return Err(ExactFailure::IndexBuilding(index).into());
            }
            TransactionEnd::TooLarge => return Err(ExactFailure::TooLarge.into()),
            TransactionEnd::TooManyTerms => return Err(ExactFailure::TooManyTerms.into()),
            TransactionEnd::ReceiptsFull => return Err(ExactFailure::ReceiptsFull.into()),
            TransactionEnd::AccountFull => return Err(ExactFailure::AccountFull.into()),
            TransactionEnd::KeyReused => return Err(OperationError::KeyReused),
        };
        if states.len() != keys.len() {
            return Err(OperationError::KeyReused);
        }
        for ((result, (key, is_read)), state) in results.iter_mut().zip(keys).zip(states) {
            *result = match is_read {
                true => AtomicResult::Read(Box::new(self.found(key, state))),
                false => AtomicResult::Wrote(
                    self.wrote(key, &state.head, is_replay).ok_or(OperationError::KeyReused)?,
                ),
            };
        }
        for (place, counters) in counted {
            if let Some(AtomicResult::Wrote(wrote)) = results.get_mut(place as usize) {
                wrote.counters = counters;
            }
        }
        Ok(AtomicAnswer { is_done: true, is_replay, results })
    }

    async fn ask(&mut self, ask: &ExactAsk) -> Result<ExactAnswer, OperationError> {
        let runtime = &self.exact.runtime;
        let _serving = runtime.clients.serve_timed();
        let asking = self.exact.ask_group(self.bucket, self.group, ask, self.terms);
        let answer = runtime.tasks.track(asking).await?;
        if let ExactAnswer::Stored(_, acks) | ExactAnswer::Confirmed(_, acks) = &answer {
            self.acks = Some(*acks);
        }
        Ok(match answer {
            ExactAnswer::Stored(outcome, _) => ExactAnswer::Ended(outcome),
            other => other,
        })
    }

    /// Runs a read-only transaction without storing anything.
    async fn read_together(
        &mut self,
        operations: Vec<KeyOperation>,
    ) -> Result<TransactionEnd, OperationError> {
        let keys = operations.iter().map(|operation| operation.key.clone()).collect();
        let page = self.query(QueriedKeys::Each(keys), operations.len(), true).await?;
        if page.has_more {
            return Ok(TransactionEnd::TooLarge);
        }
        let states: Vec<KeyState> = page.keys.into_iter().map(|(_, state)| state).collect();
        let fails = |(place, (operation, state)): (u32, (&KeyOperation, &KeyState))| {
            let holds = operation.conditions.iter().all(|it| state.head.meets(it, self.group));
            (!holds).then_some((place, state.head))
        };
        let refused: Vec<_> = (0..).zip(operations.iter().zip(&states)).filter_map(fails).collect();
        Ok(if refused.is_empty() {
            TransactionEnd::Done(states)
        } else {
            TransactionEnd::Refused(refused)
        })
    }

    async fn query(
        &mut self,
        keys: QueriedKeys,
        limit: usize,
        with_bodies: bool,
    ) -> Result<ExactPage, OperationError> {
        let query =
            ExactQuery { keys, limit: u32::try_from(limit).unwrap_or(u32::MAX), with_bodies };
        match self.terms.freshness.is_plain() {
            true => self.read_page(query).await,
            false => Box::pin(self.query_fresh(query)).await,
        }
    }

    /// Only a stale read checks expiry with this node's clock. A leader has already removed expired values.
    fn has_expired(&self, state: &KeyState) -> bool {
        self.is_stale && state.head.has_expired(self.exact.runtime.shared_ms())
    }

    fn reached(&self) -> Reached {
        let reached = reached(&self.layout, self.bucket, self.is_stale, |_| ReplicaOutcome::Ok);
        Reached { acks: self.acks.unwrap_or(reached.acks), ..reached }
    }

    fn context(&self, key: &Key, head: &KeyHead) -> String {
        let path = KeyPath { bucket: self.bucket.clone(), key: key.clone() };
        ContextToken::seal(
            &head.context(self.group),
            &path,
            self.exact.layout.token_key_of(&self.layout),
        )
    }

    /// The last write of a key as a version; `None` if nothing is known of the key.
    fn version(&self, KeyState { head, value }: KeyState) -> Option<Version> {
        let new = New {
            expires_ms: head.expires_ms,
            ..New::from(value.map_or(Content::Tombstone, Content::Value))
        };
        Some(Version::new(head.dot(self.group)?, head.stamp, new))
    }

    fn found(&mut self, key: &Key, state: KeyState) -> GetAnswer {
        let head = state.head;
        let share = self.share.take().map(Arc::new);
        let version = self.version(state);
        // The leader has decided that the value is alive, whatever this node's clock says.
        let dated = version.as_ref().map(|version| VersionHead { expires_ms: 0, ..version.head() });
        let shown = shown(version);
        GetAnswer {
            siblings: shown.sibling_count(),
            shown,
            left_out_bytes: None,
            has_rivals: false,
            expires_ms: expiry(&head),
            modified: dated.map(|head| head.modified(self.exact.runtime.shared_ms())),
            set: head.etag(self.group),
            context: self.context(key, &head),
            reached: self.reached(),
            epoch: self.layout.state.epoch,
            share,
            exact: Some(ExactRead { revision: head.revision, is_stale: self.is_stale }),
            freshness: self.freshness.clone(),
        }
    }

    /// The keys of a page, or only their number.
    fn list_or_count(
        &self,
        list: &List,
        keys: impl Iterator<Item = (Key, KeyState)>,
    ) -> (Vec<ListedKey>, usize) {
        if list.is_count {
            return (Vec::new(), keys.count());
        }
        (keys.map(|(key, state)| self.listed(key, state, list.with_values)).collect(), 0)
    }

    fn listed(&self, key: Key, state: KeyState, with_body: bool) -> ListedKey {
        let head = state.head;
        let left_out = head.dot(self.group).zip(head.bytes).filter(|_| !with_body);
        ListedKey {
            shown: shown(self.version(state)),
            lengths: left_out.into_iter().collect::<BodyLengths>(),
            expires_ms: expiry(&head),
            set: head.etag(self.group),
            context: self.context(&key, &head),
            revision: Some(head.revision),
            key,
        }
    }

    fn wrote(&self, key: &Key, head: &KeyHead, is_replay: bool) -> Option<WriteAnswer> {
        Some(WriteAnswer {
            version: head.dot(self.group)?,
            siblings: 1,
            set: head.is_live().then(|| head.etag(self.group)),
            context: self.context(key, head),
            acks: self.reached().acks,
            epoch: self.layout.state.epoch,
            is_replay,
            expires_ms: expiry(head),
            revision: Some(head.revision),
            counters: Counters::new(),
            session: self.freshness.session.clone().map(String::from),
            unused_bound: None,
        })
    }

    fn refused(&self, key: &Key, head: &KeyHead) -> AtomicResult {
        let error = OperationError::PreconditionFailed {
            set: head.is_live().then(|| head.etag(self.group)),
            context: self.context(key, head),
            reached: self.reached(),
            epoch: self.layout.state.epoch,
        };
        AtomicResult::Refused(error)
    }
}

fn shown(version: Option<Version>) -> Shown {
    match version {
        Some(version) if !version.is_tombstone() => Shown::One(version),
        deleted => Shown::Nothing { deleted: deleted.is_some() },
    }
}

fn expiry(head: &KeyHead) -> Option<u64> {
    Some(head.expires_ms).filter(|ms| *ms > 0 && head.is_live())
}
