//! GET of one key or many: reads at the consistency level, and returns the merged record.

use std::borrow::Cow;
use std::sync::Arc;

use futures_util::future::join_all;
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

/// A GET, and its plan for `max_staleness`.
struct PlannedGet<'a> {
    get: &'a Get,
    staleness: StalenessPlan,
}

impl PlannedGet<'_> {
    const fn is_proven(&self) -> bool {
        matches!(self.staleness, StalenessPlan::Proven { .. })
    }

    /// Whether a read that has failed in a batch is worth a retry. The replicas may soon catch up with the session, and
    /// one `max_staleness` read may have halved the timeout of the whole batch.
    fn may_succeed_alone(&self, error: &OperationError) -> bool {
        matches!(error, OperationError::SessionAhead(_) | OperationError::Timeout { .. })
            && Instant::now() < self.get.terms.deadline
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
    /// Reads a key for a client.
    pub(crate) async fn get(self: &Arc<Self>, get: &Get) -> Result<GetAnswer, OperationError> {
        let _serving = self.runtime.clients.serve_timed();
        self.get_with(self.plan(get), Growing::default()).await
    }

    /// Reads keys for one client request. The results are in the order of `gets`.
    pub(crate) async fn get_all<'a>(
        self: &Arc<Self>,
        gets: &'a [Get],
    ) -> Vec<Result<GetAnswer, OperationError>> {
        let plans: Vec<PlannedGet<'_>> = gets.iter().map(|get| self.plan(get)).collect();
        let shortest = plans.iter().find(|it| it.is_proven()).or(plans.first());
        let (terms, layout) = match (self.layout.coordinating(), shortest) {
            (Ok(layout), Some(shortest)) => (shortest.call_terms(&layout), layout),
            (Ok(_), None) => return Vec::new(),
            (Err(error), _) => return vec![Err(error); gets.len()],
        };
        let _serving = self.runtime.clients.serve_timed();
        let assumes_agreement = self.runtime.instruments.has(PlantedBug::AgreementAssumed);
        let level = assumes_agreement.then_some(Level::One);
        let mut readings: Vec<Reading<'_, ReadRecord>> = Vec::with_capacity(gets.len());
        let prepare = |(planned, get): (_, &'a Get)| {
            let plan = self.plan_get::<ReadRecord>(&layout, planned, level)?;
            readings.push(plan.of(&get.path, None));
            Ok(())
        };
        let prepared: Vec<Result<(), OperationError>> =
            plans.iter().zip(gets).map(prepare).collect();
        self.read(&terms, &mut readings).await;
        let (mut answers, mut again) = (Vec::with_capacity(gets.len()), Vec::new());
        let (mut readings, mut small_bytes) = (readings.iter_mut(), 0);
        for (mut planned, prepared) in plans.into_iter().zip(prepared) {
            let mut share = Growing::default();
            let found = prepared.and_then(|()| {
                let reading = readings.next().expect("it was prepared");
                share = std::mem::take(&mut reading.share);
                reading.take_outcome()
            });
            let answer = match found {
                Ok(mut found) => {
                    if assumes_agreement {
                        found.reached.acks.required = found.reached.acks.n;
                    }
                    let bytes = found.finished.merged.memory_bytes();
                    small_bytes += if bytes <= SMALL_BYTES { bytes } else { 0 };
                    self.answer(&layout, &planned, found, &mut share).await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = &answer
                && (share.is_lacking()
                    || self.starts_over(&layout, &mut planned, error)
                    || planned.may_succeed_alone(error))
            {
                let index = answers.len();
                again.push(async move { (index, Box::pin(self.get_with(planned, share)).await) });
            }
            answers.push(answer);
        }
        self.count_small_values(&mut answers, small_bytes);
        join_all(again).await.into_iter().for_each(|(index, answer)| answers[index] = answer);
        answers
    }

    /// Reserves memory for the total of a batch's small values, because a read reserves none for a small value.
    fn count_small_values(&self, answers: &mut [Result<GetAnswer, OperationError>], bytes: usize) {
        if bytes > SMALL_BYTES {
            let share = Arc::new(self.runtime.memory.clients.take_anyway(bytes));
            for answer in answers.iter_mut().flatten() {
                answer.share.get_or_insert_with(|| Arc::clone(&share));
            }
        }
    }

    fn plan<'a>(&self, get: &'a Get) -> PlannedGet<'a> {
        PlannedGet { get, staleness: self.plan_staleness(get) }
    }

    /// Reads a key. Retries if memory is short, the epoch changes, or the session is ahead of the replicas.
    async fn get_with(
        self: &Arc<Self>,
        mut planned: PlannedGet<'_>,
        mut share: Growing,
    ) -> Result<GetAnswer, OperationError> {
        let (get, mut retries) = (planned.get, SessionRetries::default());
        loop {
            if share.is_lacking() {
                let until = (Instant::now() + PATIENCE).min(get.terms.deadline);
                if !Box::pin(share.wait(&self.runtime.memory.clients, until)).await {
                    return Err(OperationError::Overloaded);
                }
            }
            let layout = self.layout.coordinating()?;
            let pause = match self.get_at(&layout, &planned, &mut share).await {
                Err(error)
                    if share.is_lacking() || self.starts_over(&layout, &mut planned, &error) =>
                {
                    continue;
                }
                Err(ahead @ OperationError::SessionAhead(_)) => {
                    retries.next_pause(get.terms.deadline).ok_or(ahead)?
                }
                answer => return answer,
            };
            share = Growing::default();
            Box::pin(sleep(pause)).await;
        }
    }

    /// Whether to retry a failed read at once, either as a quorum read instead of a single-replica read, or in a newer
    /// epoch.
    fn starts_over(
        &self,
        layout: &Layout,
        planned: &mut PlannedGet<'_>,
        error: &OperationError,
    ) -> bool {
        self.give_up_proof(planned.get, &mut planned.staleness, error)
            || (self.layout.is_past(&layout.stamp) && Instant::now() < planned.get.terms.deadline)
    }

    async fn get_at(
        self: &Arc<Self>,
        layout: &Layout,
        planned: &PlannedGet<'_>,
        share: &mut Growing,
    ) -> Result<GetAnswer, OperationError> {
        let get = planned.get;
        if !get.with_bodies
            && !layout.state.features.has_documents(&get.path.bucket)
            && let Some(answer) = Box::pin(self.get_without_bodies(layout, planned, share)).await?
        {
            return Ok(answer);
        }
        let (plan, terms) =
            (self.plan_get::<ReadRecord>(layout, planned, None)?, planned.call_terms(layout));
        // A GET that has waited for memory needs a large record, and goes alone. One that stays on this node has no
        // message to share, and would only wait behind other tasks.
        let (scope, may_share) = (Scope::present(), share.is_empty() && plan.asks_peers());
        let found = match may_share && self.reads.takes(&self.runtime, &scope) {
            true => {
                let found;
                (found, *share) = self.read_gathered((get, scope), terms, plan).await;
                found?
            }
            false => self.read_one(&terms, &get.path, plan, share).await?,
        };
        self.answer(layout, planned, found, share).await
    }

    /// Reads a key without fetching the bodies of its values. `None` if a replica needs a repair, because a repair
    /// needs the whole record.
    async fn get_without_bodies(
        &self,
        layout: &Layout,
        planned: &PlannedGet<'_>,
        share: &mut Growing,
    ) -> Result<Option<GetAnswer>, OperationError> {
        let (terms, plan) =
            (planned.call_terms(layout), self.plan_get::<ReadOutline>(layout, planned, None)?);
        let Found { finished, reached, time_ms, needs_repair, .. } =
            self.read_one::<ReadOutline>(&terms, &planned.get.path, plan, share).await?;
        if needs_repair {
            return Ok(None);
        }
        let ReadOutline { record, lengths } = finished.merged;
        let mut answer = self.show(layout, planned, (&record, time_ms), reached)?;
        if let Shown::One(version) = &answer.shown {
            answer.left_out_bytes = lengths.of(version.dot());
        }
        answer.share = share.take_share().map(Arc::new);
        Ok(Some(answer))
    }

    /// Prepares the read of a GET, with the settings of its bucket. `instead`, if given, overrides the consistency
    /// level.
    fn plan_get<D: Fetched>(
        &self,
        layout: &Layout,
        PlannedGet { get, staleness }: &PlannedGet<'_>,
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
        planned: &PlannedGet<'_>,
        found: Found<ReadRecord>,
        share: &mut Growing,
    ) -> Result<GetAnswer, OperationError> {
        let Found { finished, reached, time_ms, .. } = found;
        let (path, record) = (&planned.get.path, &finished.merged.record);
        let _parsing = self.runtime.memory.to_parse(layout.memory_to_show(path, record)).await;
        let mut answer = self.show(layout, planned, (record, time_ms), reached)?;
        answer.share = share.take_share().map(Arc::new);
        Ok(answer)
    }

    /// Builds the client's view of a record at the given time, in ms since 1970.
    fn show(
        &self,
        layout: &Layout,
        PlannedGet { get, staleness }: &PlannedGet<'_>,
        (record, time_ms): (&Record, u64),
        reached: Reached,
    ) -> Result<GetAnswer, OperationError> {
        let freshness = self.conclude(layout, get, staleness, (record, time_ms));
        let has_rivals = record.versions().len() > 1;
        let view =
            RecordView::of(record, self.layout.read_policy(layout, &get.path.bucket), time_ms);
        let (record, set) = (&*view.current, view.set());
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
