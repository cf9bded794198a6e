//! Removes a former unique index from the cluster state once its successor is built (correctness, section 16, rule 22).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Buckets;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_protocol::cluster::Features;

/// How often a leader looks at the builds while its bucket has a former index.
const LOOK_EVERY: Duration = Duration::from_millis(50);

pub(crate) struct FormerIndexRounds(pub Arc<Buckets>);

impl Recurring for FormerIndexRounds {
    const NAME: &'static str = "former-indexes";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let current = &self.0.layout;
        let seen =
            current.get().filter(|it| it.state.features.with_former_indexes().next().is_none());
        match seen {
            Some(layout) => {
                current.present.wait_for(|present| *present != Some(layout.stamp)).await
            }
            None => sleep(LOOK_EVERY).await,
        }
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let Buckets { layout, exact, register, .. } = &*self.0;
        let layout = layout.get().expect("a serving node has a layout");
        let features = &layout.state.features;
        let buckets = features.with_former_indexes();
        let reports: Vec<_> =
            buckets.filter_map(|it| exact.builds_of_leader(&layout, it)).collect();
        let is_due = reports.iter().any(|report| {
            let needed = features.needed_former_indexes(&report.bucket, &report.indexes);
            needed != features.former_indexes(&report.bucket)
        });
        let retire = |features: &mut Features| {
            for report in &reports {
                features.retire_indexes(&report.bucket, &report.indexes);
            }
            Ok(())
        };
        if is_due && let Err(error) = register.edit(retire).await {
            tracing::debug!("a former index can't be removed yet: {error}");
            sleep(20 * LOOK_EVERY).await;
        }
        RoundOutcome::Done
    }
}
