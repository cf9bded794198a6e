//! GET, of one key or many: reads at the level, and answers with the merged record.

use std::borrow::Cow;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::coordinator::fetched::{Fetched, ReadOutline, ReadRecord};
use crate::coordinator::read::{Found, Reading};
use crate::coordinator::{Coordinator, beyond_n};
use crate::layout::Layout;
use crate::memory::{Growing, PATIENCE, SMALL_BYTES};
use crate::operation::{Get, GetAnswer};
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::{
    ContextToken, Liveness, Record, Shown, Value, Version, token_cover_for_get,
    token_cover_for_version,
};
use starling_protocol::operation::{OperationError, Reached};
use starling_protocol::quorum::{Places, RepairMode};
use starling_protocol::view::RecordView;
use starling_types::{KeyPath, Level};

impl Coordinator {
    /// Reads a key for a client.
    pub async fn get(&self, get: &Get) -> Result<GetAnswer, OperationError> {
        let _serving = self.runtime.clients.serve_timed();
        self.get_with(get, Growing::default()).await
    }

    /// Reads keys for one request of a client. The answers have the order of the reads.
    pub async fn get_all(&self, gets: &[Get]) -> Vec<Result<GetAnswer, OperationError>> {
        let (layout, first) = match (self.layout.serving(), gets.first()) {
            (Ok(layout), Some(first)) => (layout, first),
            (Ok(_), None) => return Vec::new(),
            (Err(error), _) => return vec![Err(error); gets.len()],
        };
        let _serving = self.runtime.clients.serve_timed();
        let assumes_agreement = self.runtime.instruments.has(PlantedBug::AgreementAssumed);
        let level = assumes_agreement.then_some(Level::One);
        let mut readings: Vec<Reading<'_, ReadRecord>> = Vec::with_capacity(gets.len());
        let prepare = |get| self.reading_for(&layout, get, level).map(|it| readings.push(it));
        let prepared: Vec<Result<(), OperationError>> = gets.iter().map(prepare).collect();
        self.read(&first.terms.of_calls(layout.stamp), &mut readings).await;
        let (mut answers, mut again) = (Vec::with_capacity(gets.len()), Vec::new());
        let (mut readings, mut small_bytes) = (readings.iter_mut(), 0);
        for (get, prepared) in gets.iter().zip(prepared) {
            let mut share = Growing::default();
            let answer = prepared.and_then(|()| {
                let reading = readings.next().expect("it was prepared");
                share = std::mem::take(&mut reading.share);
                let mut found = reading.take_outcome()?;
                if assumes_agreement {
                    found.reached.acks.required = found.reached.acks.n;
                }
                let bytes = found.finished.merged.value_bytes();
                small_bytes += if bytes <= SMALL_BYTES { bytes } else { 0 };
                self.answer(&layout, get, found, &mut share)
            });
            if answer.is_err() && (share.is_lacking() || self.may_start_over(&layout, get)) {
                let index = answers.len();
                again.push(async move { (index, Box::pin(self.get_with(get, share)).await) });
            }
            answers.push(answer);
        }
        if small_bytes > SMALL_BYTES {
            // Small values need no share of their own, but together they may be large.
            let share = Arc::new(self.runtime.memory.clients.take_anyway(small_bytes));
            for answer in answers.iter_mut().flatten() {
                answer.share.get_or_insert_with(|| Arc::clone(&share));
            }
        }
        join_all(again).await.into_iter().for_each(|(index, answer)| answers[index] = answer);
        answers
    }

    /// Reads a key again as long as memory is lacking or the epoch passes.
    async fn get_with(&self, get: &Get, mut share: Growing) -> Result<GetAnswer, OperationError> {
        loop {
            if share.is_lacking() {
                let until = (Instant::now() + PATIENCE).min(get.terms.deadline);
                if !Box::pin(share.wait(&self.runtime.memory.clients, until)).await {
                    return Err(OperationError::Overloaded);
                }
            }
            let layout = self.layout.serving()?;
            let answer = self.get_at(&layout, get, &mut share).await;
            if answer.is_ok() || !(share.is_lacking() || self.may_start_over(&layout, get)) {
                return answer;
            }
        }
    }

    /// An operation completes in one epoch. If that epoch has passed, the operation starts over.
    fn may_start_over(&self, layout: &Layout, get: &Get) -> bool {
        self.layout.is_past(&layout.stamp) && Instant::now() < get.terms.deadline
    }

    async fn get_at(
        &self,
        layout: &Layout,
        get: &Get,
        share: &mut Growing,
    ) -> Result<GetAnswer, OperationError> {
        if !get.with_bodies
            && !layout.state.features.has_documents(&get.path.bucket)
            && let Some(answer) = Box::pin(self.get_without_bodies(layout, get)).await?
        {
            return Ok(answer);
        }
        let mut reading = self.reading_for(layout, get, None)?;
        let found = self.read_one(&get.terms.of_calls(layout.stamp), &mut reading, share).await?;
        self.answer(layout, get, found, share)
    }

    /// Reads without moving values between nodes. `None` if replicas need a repair, which takes whole records.
    async fn get_without_bodies(
        &self,
        layout: &Layout,
        get: &Get,
    ) -> Result<Option<GetAnswer>, OperationError> {
        let (terms, mut reading) =
            (get.terms.of_calls(layout.stamp), self.reading_for(layout, get, None)?);
        let Found { finished, reached, time_ms, needs_repair, .. } =
            self.read_one::<ReadOutline>(&terms, &mut reading, &mut Growing::default()).await?;
        if needs_repair {
            return Ok(None);
        }
        let ReadOutline { record, lengths } = finished.merged;
        let mut answer = self.show(layout, get, (&record, time_ms), reached)?;
        if let Shown::One(version) = &answer.shown {
            answer.left_out_bytes = lengths.of(version.dot());
        }
        Ok(Some(answer))
    }

    /// Prepares the read of a GET, under the settings of its bucket. `instead` replaces its level.
    fn reading_for<'a, D: Fetched<Subject = KeyPath>>(
        &self,
        layout: &Layout,
        get: &'a Get,
        instead: Option<Level>,
    ) -> Result<Reading<'a, D>, OperationError> {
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
        if get.terms.sloppy.unwrap_or(bucket.sloppy) {
            set = layout.with_stand_ins(&set);
        }
        let level = instead.or(get.terms.level).unwrap_or(bucket.r);
        level.for_read(set.n()).map_err(|error| beyond_n(&error, get.terms.level, 'r'))?;
        let repair = match self.repair_mode(&set) {
            RepairMode::Blocking if !D::REPAIRS => RepairMode::Async,
            mode => mode,
        };
        let groups = self.read_groups(&set, level);
        self.reading(&get.path, Cow::Owned(set), groups, repair, Places::default())
    }

    fn answer(
        &self,
        layout: &Layout,
        get: &Get,
        found: Found<ReadRecord>,
        share: &mut Growing,
    ) -> Result<GetAnswer, OperationError> {
        let Found { finished, reached, time_ms, .. } = found;
        let mut answer = self.show(layout, get, (&finished.merged.record, time_ms), reached)?;
        answer.share = share.take_share().map(Arc::new);
        Ok(answer)
    }

    /// What the client is shown of a record, as it reads at this time, in ms since 1970.
    fn show(
        &self,
        layout: &Layout,
        get: &Get,
        (record, time_ms): (&Record, u64),
        reached: Reached,
    ) -> Result<GetAnswer, OperationError> {
        let view =
            RecordView::of(record, self.layout.read_policy(layout, &get.path.bucket), time_ms);
        let (record, set) = (&*view.current, view.set());
        let key = self.layout.token_key_of(layout);
        let epoch = layout.state.epoch;
        let siblings = view.shown.sibling_count();
        let room = self.runtime.instruments.token_room();
        let named = match &get.version {
            None => {
                let cover = view.cover(room.beside(header_bytes(&view.shown)));
                Some((view.shown, cover, view.expires_ms, record.modified(time_ms)))
            }
            Some(name) => named_version(record, name).and_then(|version| {
                let shown = Shown::One(version.clone());
                let room = room.beside(header_bytes(&shown));
                let cover = token_cover_for_version(record, version.dot(), room)?;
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
            siblings,
            set,
            context: ContextToken::seal(&cover, &get.path, key),
            reached,
            epoch,
            share: None,
            exact: None,
        })
    }
}

/// How many bytes a value takes in the headers of the answer.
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
