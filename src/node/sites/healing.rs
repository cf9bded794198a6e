//! Replaces damaged records that no local replica can replace (correctness, section 19, rule 14).
//!
//! Another site's record ends a quarantine only if that site had received the lost record. Otherwise an older value
//! would silently take the place of an acknowledged write.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use tokio::time::Instant;

use super::{LOCAL_TIMEOUT, Sharing};
use crate::layout::{Layout, Place};
use crate::links::Pull;
use crate::operation::{ReplicationAsk, ReplicationResponse};
use crate::replica::LostRecord;
use starling_api::replication::Base64Key;
use starling_peer::messages::Carried;
use starling_protocol::causality::Summary;
use starling_protocol::changes::{FeedOrigin, FeedPhase, FeedPosition};
use starling_protocol::cluster::site_history::split_era;

impl Sharing {
    /// The damaged keys of shared buckets that no local replica can replace.
    pub(super) fn lost_places(&self) -> Vec<Place> {
        let lost = self.refill.unrepaired().into_iter().filter(|unrepaired| unrepaired.is_lost);
        lost.map(|it| it.place)
            .filter(|place| self.parts.layout.is_shared(&place.path.bucket))
            .collect()
    }

    /// Tries to replace each record with that of another site.
    pub(super) async fn heal(self: Arc<Self>, places: Vec<Place>) {
        for place in places {
            let Ok(layout) = self.parts.layout.serving() else { return };
            let links = &self.links;
            let bucket = &place.path.bucket;
            let pulls = links.pulls_of(&layout, bucket);
            for pull in pulls.iter().filter(|pull| links.notes.link(&pull.id).is_reached()) {
                let key = &place.path;
                let site = pull.name;
                match self.heal_from(&layout, pull, &place).await {
                    Ok(()) => {
                        tracing::info!(?key, %site, "a damaged record was replaced by another site's");
                        break;
                    }
                    Err(why) => {
                        tracing::debug!(?key, %site, %why, "a damaged record can't be replaced")
                    }
                }
            }
        }
        self.parts.runtime.due.refill_now();
    }

    async fn heal_from(
        &self,
        layout: &Layout,
        pull: &Pull<'_>,
        place: &Place,
    ) -> anyhow::Result<()> {
        let replica = &self.parts.replica;
        let mut numbers = BTreeMap::new();
        let lost = replica.lost_record(place).await;
        self.coordinator.note_purge_numbers(
            layout,
            std::slice::from_ref(&place.path),
            &mut numbers,
        );
        let ask = ReplicationAsk::Records { keys64: vec![Base64Key(place.path.key.clone())] };
        let ReplicationResponse { records, position, .. } =
            self.links.ask_for_check(layout, pull.site, &place.path.bucket, ask).await?;
        let record =
            records.into_iter().next().ok_or_else(|| anyhow!("it is damaged there too"))?;
        let summary =
            record.as_ref().map(|record| Summary::from_stored_bytes(&record.0)).transpose()?;
        let is_same = summary.is_some_and(|summary| Some(summary.digest()) == lost.digest);
        let was_pulled =
            position.is_some_and(|position| has_passed(layout, place, lost, &position));
        ensure!(is_same || was_pulled, "that site may never have received it");
        self.confirm_epoch(layout).await.map_err(|trouble| anyhow!("{trouble:?}"))?;
        if let Some(record) = record {
            let carried = Carried {
                record: record.0,
                purge: numbers.into_values().next().unwrap_or_default(),
            };
            let deadline = Instant::now() + LOCAL_TIMEOUT;
            replica.merge(&layout.stamp, place, carried, &layout.this().id, deadline).await?;
        }
        ensure!(replica.release(place).await?, "it is damaged again");
        Ok(())
    }
}

/// Whether a position lies behind the lost record's entry in this node's change list.
fn has_passed(layout: &Layout, place: &Place, lost: LostRecord, position: &str) -> bool {
    let state = &layout.state;
    let bucket = &place.path.bucket;
    let (era, text) = split_era(position);
    let (Ok(position), Some(listed)) = (FeedPosition::open(text, bucket, b""), lost.listed) else {
        return false;
    };
    era == state.features.site_history().era
        && position.origin == FeedOrigin::of(state, bucket)
        && !matches!(position.phase, FeedPhase::Copying(_))
        && position.stamps.of(layout.this().incarnation.into()) >= listed
}
