//! Simultaneous GETs that share one read driver, and so their messages to replicas and their passes over the disk.

use std::sync::Arc;

use futures_util::TryFutureExt;
use tokio::sync::oneshot;

use crate::coordinator::Coordinator;
use crate::coordinator::fetched::ReadRecord;
use crate::coordinator::inbox::{Gathered, KEY_BYTES};
use crate::coordinator::read::{Found, ReadClient, ReadPlan};
use crate::memory::Growing;
use crate::operation::Get;
use crate::peers::calls::CallOptions;
use starling_protocol::operation::OperationError;
use starling_telemetry::Scope;
use starling_types::KeyPath;

/// A gathered bundle has room for this many reads before it grows.
const USUAL_READS: usize = 16;

pub(super) struct ReadBundle {
    coordinator: Arc<Coordinator>,
    terms: CallOptions,
    reads: Vec<GatheredRead>,
}

struct GatheredRead {
    path: KeyPath,
    scope: Scope,
    /// Taken when the driver starts.
    work: Option<(ReadPlan<'static>, ReadClient<ReadRecord>)>,
}

impl Coordinator {
    /// Reads a key together with simultaneous GETs. Returns as soon as this key is read.
    pub(super) fn read_gathered(
        self: &Arc<Self>,
        get: &Get,
        scope: Scope,
        terms: CallOptions,
        plan: ReadPlan<'static>,
    ) -> impl Future<Output = (Result<Found<ReadRecord>, OperationError>, Growing)> + use<> {
        let (outcome, read) = oneshot::channel();
        let client = ReadClient { request_id: get.terms.request_id.clone(), outcome };
        let reads =
            vec![GatheredRead { path: get.path.clone(), scope, work: Some((plan, client)) }];
        self.reads.add(&self.runtime, ReadBundle { coordinator: Arc::clone(self), terms, reads });
        read.unwrap_or_else(|_| {
            let message = "the read ended unexpectedly; see the log of the node".into();
            (Err(OperationError::Internal { message, maybe_applied: false }), Growing::default())
        })
    }
}

impl Gathered for ReadBundle {
    fn terms(&mut self) -> &mut CallOptions {
        &mut self.terms
    }

    fn bytes(&self) -> usize {
        self.reads.len() * KEY_BYTES
    }

    fn join(&mut self, mut other: Self) {
        self.reads.reserve(USUAL_READS.saturating_sub(self.reads.len()));
        self.reads.append(&mut other.reads);
    }

    fn start(self) {
        let Self { coordinator, terms, mut reads } = self;
        let scope = Scope::shared(reads.iter().map(|read| &read.scope));
        let runtime = Arc::clone(&coordinator.runtime);
        let reading = async move {
            let mut readings = Vec::with_capacity(reads.len());
            for GatheredRead { path, work, .. } in &mut reads {
                let (plan, client) = work.take().expect("a bundle starts once");
                readings.push(plan.of(&*path, Some(client)));
            }
            coordinator.read(&terms, &mut readings).await;
        };
        runtime.tasks.spawn_in(scope, Box::pin(reading));
    }
}
