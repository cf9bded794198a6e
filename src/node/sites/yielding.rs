//! Finds out whether all sites of a bucket can read the rank of a yielding write or of a touch. Otherwise their pulls would
//! stall at its key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Sharing;
use super::contact::DESCRIBE;
use crate::operation::{OperationError, ReplicationResponse, Write, WriteKind};
use starling_types::{Bucket, ClusterId, YIELDING_SINCE};

/// A site that has not confirmed its feature level is asked again after this time.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct SiteLevels {
    refused: Mutex<BTreeMap<ClusterId, Arc<LastRefusal>>>,
}

/// The last refusal because of a site, and its time. Locked during a call, so that the writes of a batch share that call.
type LastRefusal = tokio::sync::Mutex<Option<(Instant, OperationError)>>;

pub(super) fn reads_yielding_writes(site: &ReplicationResponse) -> bool {
    site.feature_level >= Some(YIELDING_SINCE.get())
}

impl Sharing {
    /// Whether a write needs [`Self::confirm_yielding`] first.
    pub fn must_confirm(&self, write: &Write) -> bool {
        write.kind == WriteKind::Yielding
            && self.parts.layout.get().is_some_and(|layout| {
                layout.state.features.level() >= YIELDING_SINCE
                    && !self.links.rank_readers.has_sites_of(&layout, &write.mutation.path.bucket)
            })
    }

    /// Asks the other sites of a bucket for their feature levels.
    ///
    /// # Errors
    /// [`OperationError::LevelTooLow`] for an older site, and [`OperationError::NotReady`] for one that does not respond.
    pub async fn confirm_yielding(&self, bucket: &Bucket) -> Result<(), OperationError> {
        let layout = self.parts.layout.serving()?;
        let sites: Vec<_> = layout.state.features.sites().of(bucket).collect();
        for (name, site) in sites {
            let refused = Arc::clone(self.levels.refused.lock().entry(site.cluster).or_default());
            let mut refused = refused.lock().await;
            if self.links.rank_readers.has(site.cluster) {
                continue;
            }
            if let Some((at, refusal)) = &*refused
                && at.elapsed() < ASK_AGAIN_AFTER
            {
                return Err(refusal.clone());
            }
            let refusal = match self.ask_in_time(&layout, bucket, (name, site), DESCRIBE).await {
                Ok(response) if reads_yielding_writes(&response) => {
                    self.links.rank_readers.add(site.cluster).await;
                    continue;
                }
                Ok(_) => OperationError::LevelTooLow(format!(
                    "site {name} needs release 0.6.0, and can take yielding writes"
                )),
                Err(_) => OperationError::NotReady(format!(
                    "site {name} has to confirm that it takes yielding writes, and does not respond; retry when it does"
                )),
            };
            *refused = Some((Instant::now(), refusal.clone()));
            return Err(refusal);
        }
        Ok(())
    }
}
