//! Reads changed keys at quorum. The caller can name replicas that a read must include.

use std::borrow::Cow;

use crate::coordinator::Coordinator;
use crate::coordinator::fetched::ReadRecord;
use crate::coordinator::read::Reading;
use crate::layout::Layout;
use crate::memory::Share;
use crate::operation::{KeyChange, ListedKey};
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::{BodyLengths, ContextToken, Record, Shown};
use starling_protocol::operation::OperationError;
use starling_protocol::quorum::{Places, Quorum, RepairMode};
use starling_protocol::view::RecordView;
use starling_types::{KeyPath, Level};

/// The result of a quorum read.
pub(crate) struct ChangedRecord {
    pub record: Record,
    /// The time for expiry checks, in ms since 1970.
    pub time_ms: u64,
    /// The memory reserved for its values.
    pub share: Option<Share>,
}

impl Coordinator {
    /// Reads keys at quorum. Each key comes with the replicas that its read must include. The results are in the order
    /// of `keys`.
    pub(crate) async fn read_changed(
        &self,
        layout: &Layout,
        terms: &CallOptions,
        keys: &[(KeyPath, Places)],
    ) -> Vec<Result<ChangedRecord, OperationError>> {
        // Always repair before responding, whatever `read_repair` says, so that a later read can't return older data.
        self.read_records(layout, terms, keys, RepairMode::Blocking).await
    }

    /// Like [`Self::read_changed`], with another kind of read repair.
    pub(crate) async fn read_records(
        &self,
        layout: &Layout,
        terms: &CallOptions,
        keys: &[(KeyPath, Places)],
        mut repair: RepairMode,
    ) -> Vec<Result<ChangedRecord, OperationError>> {
        let mut readings: Vec<Reading<'_, ReadRecord>> = Vec::with_capacity(keys.len());
        let mut prepared = Vec::with_capacity(keys.len());
        for (path, members) in keys {
            let set = layout.replica_set(path);
            let mut quorums = self.read_quorums(&set, Level::Quorum);
            quorums.extend(
                (members.count() > 0)
                    .then(|| Quorum { members: *members, required: members.count() }),
            );
            if self.runtime.instruments.has(PlantedBug::ListersRecordTold) {
                quorums.drain(..quorums.len() - 1);
                repair = RepairMode::Off;
            }
            let plan = self.plan_read(Cow::Owned(set), quorums, repair, Places::default());
            prepared.push(plan.map(|plan| readings.push(plan.of(path, None))));
        }
        self.read(terms, &mut readings).await;
        let mut readings = readings.iter_mut();
        let outcome = |prepared: Result<(), OperationError>| {
            prepared?;
            let reading = readings.next().expect("it was prepared");
            let found = reading.take_outcome()?;
            let record = found.finished.merged.record;
            let time_ms = found.time_ms;
            Ok(ChangedRecord { record, time_ms, share: reading.share.take_share() })
        };
        prepared.into_iter().map(outcome).collect()
    }

    /// Converts a changed record to the form that a reader sees.
    pub(crate) async fn change_of(
        &self,
        layout: &Layout,
        path: KeyPath,
        read: &ChangedRecord,
    ) -> KeyChange {
        let _parsing =
            self.runtime.memory.to_parse(layout.memory_to_show(&path, &read.record)).await;
        let policy = self.layout.read_policy(layout, &path.bucket);
        let view = RecordView::of(&read.record, policy, read.time_ms);
        let cover = view.cover(self.runtime.instruments.token_room());
        let set = view.set();
        let context = ContextToken::seal(&cover, &path, self.layout.token_key_of(layout));
        match view.shown {
            Shown::Nothing { .. } => KeyChange::Deleted { key: path.key, context },
            shown => KeyChange::Written(Box::new(ListedKey {
                key: path.key,
                shown,
                lengths: BodyLengths::default(),
                expires_ms: view.expires_ms,
                set,
                revision: None,
                context,
            })),
        }
    }
}
