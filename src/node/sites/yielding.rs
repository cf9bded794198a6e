//! Admits a yielding write only if all sites of its bucket can read it. Otherwise their pulls would stall at its key.

use std::collections::{BTreeMap, BTreeSet};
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
    /// The sites that can read yielding writes. A feature level never falls.
    confirmed: Mutex<BTreeSet<ClusterId>>,
    /// When each site was last asked. Locked during a call, so that the writes of a batch share it.
    asked: tokio::sync::Mutex<BTreeMap<ClusterId, Instant>>,
}

pub(super) fn reads_yielding_writes(site: &ReplicationResponse) -> bool {
    site.feature_level >= Some(YIELDING_SINCE.get())
}

impl Sharing {
    /// Whether a write needs [`Self::confirm_yielding`] first.
    pub fn must_confirm(&self, write: &Write) -> bool {
        write.kind == WriteKind::Yielding
            && self.parts.layout.get().is_some_and(|layout| {
                let confirmed = self.levels.confirmed.lock();
                let mut sites = layout.state.features.sites().of(&write.mutation.path.bucket);
                sites.any(|(_, site)| !confirmed.contains(&site.cluster))
            })
    }

    /// Asks the other sites of a bucket for their feature levels.
    ///
    /// # Errors
    /// [`OperationError::LevelTooLow`], also for a site that does not respond.
    pub async fn confirm_yielding(&self, bucket: &Bucket) -> Result<(), OperationError> {
        let layout = self.parts.layout.serving()?;
        let mut asked = self.levels.asked.lock().await;
        let sites: Vec<_> = layout.state.features.sites().of(bucket).collect();
        for (name, site) in sites {
            let is_confirmed = || self.levels.confirmed.lock().contains(&site.cluster);
            let is_due = asked.get(&site.cluster).is_none_or(|at| at.elapsed() >= ASK_AGAIN_AFTER);
            if is_due && !is_confirmed() {
                let response = self.ask_in_time(&layout, bucket, (name, site), DESCRIBE).await;
                asked.insert(site.cluster, Instant::now());
                if response.is_ok_and(|response| reads_yielding_writes(&response)) {
                    self.levels.confirmed.lock().insert(site.cluster);
                }
            }
            if !is_confirmed() {
                return Err(OperationError::LevelTooLow(format!(
                    "site {name} does not respond or needs release 0.6.0, and can take yielding writes"
                )));
            }
        }
        Ok(())
    }
}
