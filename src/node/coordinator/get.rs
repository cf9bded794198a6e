//! GET of one key or many: reads at the consistency level, and returns the merged record.

use std::borrow::Cow;
use std::sync::Arc;

use futures_util::future::join_all;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep};

use crate::coordinator::fetched::{Fetched, ReadOutline, ReadRecord};
use crate::coordinator::freshness::{SessionRetries, StalenessPlan};
use crate::coordinator::read::{Found, ReadPlan, Reading};
use crate::coordinator::{Coordinator, beyond_n};
use crate::layout::Layout;
use crate::memory::{Growing, PATIENCE, SMALL_BYTES};
use crate::operation::{Get, GetAnswer};
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::{
    ContextToken, Liveness, Record, Shown, Value, Version, token_cover_for_get,
    token_cover_for_version,
};
use starling_protocol::operation::{OperationError, Reached};
use starling_protocol::quorum::{Places, RepairMode};
use starling_protocol::view::RecordView;
use starling_telemetry::Scope;
use starling_types::Level;

type GetOutcome = Result<GetAnswer, OperationError>;

/// A GET that has no final outcome yet.
struct OpenGet<'a> {
    get: &'a Get,
    /// The plan for `max_staleness`.
    staleness: StalenessPlan,
    /// The memory for the values that it reads.
    share: Growing,
    /// Its last read was one with the other keys of its request.
    was_in_batch: bool,
}

impl OpenGet<'_> {
    const fn is_proven(&self) -> bool {
        matches!(self.staleness, StalenessPlan::Proven { .. })
    }

    /// The options for calls to replicas. A single-replica read under `max_staleness` gets half of the remaining time,
    /// in case a quorum read has to follow.
    fn call_terms(&self, layout: &Layout) -> CallOptions {
        let mut terms = self.get.terms.of_calls(layout.stamp);
        if self.is_proven() {
            terms.deadline -= terms.deadline.saturating_duration_since(Instant::now()) / 2;
        }
        terms
    }
}

impl Coordinator {
    /// Reads keys for one client request. The outcomes are in the order of `gets`. All keys are tried together, and those
    /// that fail are tried again alone.
    pub(crate) async fn get_all(self: &Arc<Self>, gets: &[Get]) -> Vec<GetOutcome> {
        let _serving = self.runtime.clients.serve_timed();
        let mut open: SmallVec<OpenGet<'_>, 1> = SmallVec::with_capacity(gets.len());
        for get in gets {
            let staleness = self.plan_staleness(get);
            open.push(OpenGet { get, staleness, share: Growing::default(), was_in_batch: false });
        }
        let layout = match self.layout.coordinating() {
            Ok(layout) => layout,
            Err(error) => return vec![Err(error); gets.len()],
        };
        let mut outcomes = match &mut open[..] {
            [only] => vec![self.try_alone(&layout, only).await],
            all => Box::pin(self.try_together(&layout, all)).await,
        };
        if outcomes.iter().any(Result::is_err) {
            let failed =
                open.into_iter().zip(&mut outcomes).filter(|(_, outcome)| outcome.is_err());
            let retries = failed
                .map(|(open, outcome)| Box::pin(self.retry(Arc::clone(&layout), open, outcome)));
            Box::pin(join_all(retries)).await;
        }
        outcomes
    }

    /// Reads a failed key again for as long as that may help.
    async fn retry(
        self: &Arc<Self>,
        mut layout: Arc<Layout>,
        mut open: OpenGet<'_>,
        outcome: &mut GetOutcome,
    ) {
        let deadline = open.get.terms.deadline;
        let mut session_retries = SessionRetries::default();
        while let Err(error) = outcome {
            if open.share.is_lacking() {
                let until = (Instant::now() + PATIENCE).min(deadline);
                if !open.share.wait(&self.runtime.memory.clients, until).await {
                    *outcome = Err(OperationError::Overloaded);
                    return;
                }
            } else if !self.retries_at_once(&layout, &mut open, error) {
                let OperationError::SessionAhead(_) = error else { return };
                let Some(pause) = session_retries.next_pause(deadline) else { return };
                open.share = Growing::default();
                sleep(pause).await;
            }
            layout = match self.layout.coordinating() {
                Ok(layout) => layout,
                Err(error) => {
                    *outcome = Err(error);
                    return;
                }
            };
            open.was_in_batch = false;
            *outcome = self.try_alone(&layout, &mut open).await;
        }
    }

    /// Whether to retry as a quorum read instead of a single-replica read, in a newer epoch, or outside the batch. In a
    /// batch, one `max_staleness` read may have halved the timeout of all.
    fn retries_at_once(
        &self,
        layout: &Layout,
        open: &mut OpenGet<'_>,
        error: &OperationError,
    ) -> bool {
        let may_succeed_alone = open.was_in_batch
            && matches!(error, OperationError::SessionAhead(_) | OperationError::Timeout { .. });
        self.give_up_proof(open.get, &mut open.staleness, error)
            || ((may_succeed_alone || self.layout.is_past(&layout.stamp))
                && Instant::now() < open.get.terms.deadline)
    }

    /// Reads the keys of a batch, with one message for each node.
    async fn try_together(&self, layout: &Layout, all: &mut [OpenGet<'_>]) -> Vec<GetOutcome> {
        let Some(shortest) = all.iter().find(|it| it.is_proven()).or(all.first()) else {
            return Vec::new();
        };
        let terms = shortest.call_terms(layout);
        let assumes_agreement = self.runtime.instruments.has(PlantedBug::AgreementAssumed);
        let level = assumes_agreement.then_some(Level::One);
        let mut readings: Vec<Reading<'_, ReadRecord>> = Vec::with_capacity(all.len());
        let mut prepared = Vec::with_capacity(all.len());
        for open in &*all {
            let plan = self.plan_get::<ReadRecord>(layout, open, level);
            prepared.push(plan.map(|plan| readings.push(plan.of(&open.get.path, None))));
        }
        self.read(&terms, &mut readings).await;
        let mut outcomes = Vec::with_capacity(all.len());
        let mut readings = readings.iter_mut();
        let mut small_bytes = 0;
        for (open, prepared) in all.iter_mut().zip(prepared) {
            open.was_in_batch = true;
            let found = prepared.and_then(|()| {
                let reading = readings.next().expect("it was prepared");
                open.share = std::mem::take(&mut reading.share);
                reading.take_outcome()
            });
            outcomes.push(match found {
                Ok(mut found) => {
                    if assumes_agreement {
                        found.reached.acks.required = found.reached.acks.n;
                    }
                    let bytes = found.finished.merged.memory_bytes();
                    small_bytes += if bytes <= SMALL_BYTES { bytes } else { 0 };
                    self.answer(layout, open, found).await
                }
                Err(error) => Err(error),
            });
        }
        self.count_small_values(&mut outcomes, small_bytes);
        outcomes
    }

    /// Reserves memory for the total of a batch's small values, because a read reserves none for a small value.
    fn count_small_values(&self, answers: &mut [GetOutcome], bytes: usize) {
        if bytes > SMALL_BYTES {
            let share = Arc::new(self.runtime.memory.clients.take_anyway(bytes));
            for answer in answers.iter_mut().flatten() {
                answer.share.get_or_insert_with(|| Arc::clone(&share));
            }
        }
    }

    /// Reads the only key of a request. It may share its messages with simultaneous requests.
    async fn try_alone(self: &Arc<Self>, layout: &Layout, open: &mut OpenGet<'_>) -> GetOutcome {
        let get = open.get;
        if !get.with_bodies
            && !layout.state.features.has_documents(&get.path.bucket)
            && let Some(answer) = Box::pin(self.try_without_bodies(layout, open)).await?
        {
            return Ok(answer);
        }
        let plan = self.plan_get::<ReadRecord>(layout, open, None)?;
        let terms = open.call_terms(layout);
        let scope = Scope::present();
        // A GET that has waited for memory needs a large record, and goes alone. One that stays on this node has no
        // message to share, and would only wait behind other tasks.
        let may_share = open.share.is_empty() && plan.asks_peers();
        let found = if may_share && self.reads.takes(&self.runtime, &scope) {
            let (found, share) = self.read_gathered(get, scope, terms, plan).await;
            open.share = share;
            found?
        } else {
            self.read_one(&terms, &get.path, plan, &mut open.share).await?
        };
        self.answer(layout, open, found).await
    }

    /// Reads a key without fetching the bodies of its values. `None` if a replica needs a repair, because a repair
    /// needs the whole record.
    async fn try_without_bodies(
        &self,
        layout: &Layout,
        open: &mut OpenGet<'_>,
    ) -> Result<Option<GetAnswer>, OperationError> {
        let terms = open.call_terms(layout);
        let plan = self.plan_get::<ReadOutline>(layout, open, None)?;
        let Found { finished, reached, time_ms, needs_repair, .. } =
            self.read_one::<ReadOutline>(&terms, &open.get.path, plan, &mut open.share).await?;
        if needs_repair {
            return Ok(None);
        }
        let ReadOutline { record, lengths } = finished.merged;
        let mut answer = self.show(layout, open, &record, time_ms, reached)?;
        if let Shown::One(version) = &answer.shown {
            answer.left_out_bytes = lengths.of(version.dot());
        }
        answer.share = open.share.take_share().map(Arc::new);
        Ok(Some(answer))
    }

    /// Prepares the read of a GET, with the settings of its bucket. `instead`, if given, overrides the consistency
    /// level.
    fn plan_get<D: Fetched>(
        &self,
        layout: &Layout,
        OpenGet { get, staleness, .. }: &OpenGet<'_>,
        instead: Option<Level>,
    ) -> Result<ReadPlan<'static>, OperationError> {
        let bucket = self.layout.bucket_settings(layout, &get.path.bucket);
        if (get.terms.sloppy == Some(true) || get.version.is_some())
            && layout.state.features.has_documents(&get.path.bucket)
        {
            return Err(OperationError::Level(format!(
                "bucket {} holds documents, which are read whole from replicas; leave out sloppy and version",
                get.path.bucket
            )));
        }
        let mut set = layout.replica_set(&get.path);
        let bounded = self.level_within_bound(staleness);
        if bounded.is_none() && get.terms.sloppy.unwrap_or(bucket.sloppy) {
            set = layout.with_stand_ins(&set);
        }
        let level = instead.or(bounded).or(get.terms.level).unwrap_or(bucket.r);
        level.for_read(set.n()).map_err(|error| beyond_n(&error, get.terms.level, 'r'))?;
        let repair = match self.repair_mode(&set) {
            RepairMode::Blocking if !D::REPAIRS => RepairMode::Async,
            mode => mode,
        };
        let quorums = self.read_quorums(&set, level);
        let mut plan = self.plan_read(Cow::Owned(set), quorums, repair, Places::default())?;
        if !get.terms.freshness.is_plain() {
            plan = plan.demanding(self.demand_of_get(get, staleness));
        }
        Ok(plan)
    }

    async fn answer(
        &self,
        layout: &Layout,
        open: &mut OpenGet<'_>,
        found: Found<ReadRecord>,
    ) -> GetOutcome {
        let Found { finished, reached, time_ms, .. } = found;
        let path = &open.get.path;
        let record = &finished.merged.record;
        let _parsing = self.runtime.memory.to_parse(layout.memory_to_show(path, record)).await;
        let mut answer = self.show(layout, open, record, time_ms, reached)?;
        answer.share = open.share.take_share().map(Arc::new);
        Ok(answer)
    }

    /// Builds the client's view of a record at the given time, in ms since 1970.
    fn show(
        &self,
        layout: &Layout,
        OpenGet { get, staleness, .. }: &OpenGet<'_>,
        record: &Record,
        time_ms: u64,
        reached: Reached,
    ) -> Result<GetAnswer, OperationError> {
        let freshness = self.conclude(layout, get, staleness, record, time_ms);
        let has_rivals = record.versions().len() > 1;
        let view =
            RecordView::of(record, self.layout.read_policy(layout, &get.path.bucket), time_ms);
        let record = &*view.current;
        let set = view.set();
        let key = self.layout.token_key_of(layout);
        let epoch = layout.state.epoch;
        let siblings = view.shown.sibling_count();
        let room = self.runtime.instruments.token_room();
        let beside = |shown: &Shown| {
            room.beside(header_bytes(shown)).beside_session(freshness.session.as_deref())
        };
        let named = match &get.version {
            None => {
                let cover = view.cover(beside(&view.shown));
                Some((view.shown, cover, view.expires_ms, record.modified(time_ms)))
            }
            Some(name) => named_version(record, name).and_then(|version| {
                let shown = Shown::One(version.clone());
                let cover = token_cover_for_version(record, version.dot(), beside(&shown))?;
                let modified = version.head().modified(time_ms);
                Some((shown, cover, version.expires_ms(), Some(modified)))
            }),
        };
        let Some((shown, cover, expires_ms, modified)) = named else {
            let whole = token_cover_for_get(record, room);
            return Err(OperationError::VersionNotFound {
                version: get.version.clone().unwrap_or_default(),
                context: ContextToken::seal(&whole, &get.path, key),
                reached,
                epoch,
            });
        };
        self.runtime.instruments.showed(&get.terms.request_id, &get.path, record.context());
        Ok(GetAnswer {
            shown,
            left_out_bytes: None,
            expires_ms,
            modified,
            has_rivals,
            siblings,
            set,
            context: ContextToken::seal(&cover, &get.path, key),
            reached,
            epoch,
            share: None,
            exact: None,
            freshness,
        })
    }
}

/// The size of a value's metadata in the response headers.
fn header_bytes(shown: &Shown) -> usize {
    match shown {
        Shown::One(version) => version.value().map_or(0, Value::header_bytes),
        Shown::Nothing { .. } | Shown::Siblings(_) => 0,
    }
}

/// The version with this public name, live or deleted.
fn named_version<'a>(record: &'a Record, name: &str) -> Option<&'a Version> {
    record.versions().iter().find(|version| version.dot().to_string() == name)
}
