//! Lets a site share again after it was rolled back (correctness, section 19, rule 13).
//!
//! The restored disks may hold values that the other sites have deleted and purged since. The other sites had pulled
//! every old version. So an old version that none of them knows was purged, and is removed. Newer versions stay.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Sharing;
use super::contact::{DESCRIBE, HALTED, ahead_ms, behind_ms, wrong_response};
use super::records::RecordRun;
use crate::layout::Layout;
use crate::links::Pull;
use crate::operation::{ReplicationAsk, ReplicationResponse, SiteError, TopologyError};
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::{Base64Key, ExpectedRecord, HexDigest, MOST_KEYS};
use starling_protocol::causality::{Record, Version};
use starling_protocol::cluster::site_history::split_era;
use starling_protocol::listing::CopyPoint;
use starling_protocol::pull::{CLOCKS_MAY_DIFFER_MS, Contact, PullTrouble};
use starling_types::{Key, KeyPath, Level, SITE_HISTORY_SINCE};

/// Another site's response to a check.
struct Check {
    response: ReplicationResponse,
    /// The site had pulled every version with an earlier stamp. Zero if it can't tell.
    pulled_before_ms: u64,
}

impl Sharing {
    /// Ends a halt. It also works if no rollback was noticed, for an operator who knows of one.
    pub async fn rejoin(&self) -> Result<(), TopologyError> {
        let (layout, links) = (self.parts.layout.serving()?, &self.links);
        if layout.state.features.level() < SITE_HISTORY_SINCE {
            return Err(TopologyError::LevelTooLow("a site can rejoin".into()));
        }
        if !links.rollback.is_halted(&layout) {
            self.refuse_copy()?;
        }
        let mut seen = links.rollback.noticed(&layout).map_or(0, |noticed| noticed.seen);
        for Pull { id, site, .. } in links.pulls(&layout) {
            // A site that has seen a later era would stop the sharing again. Ask only those that respond.
            if links.notes.link(&id).is_reached()
                && let Ok(response) = links.ask(&layout, site, &id.bucket, DESCRIBE).await
            {
                seen = seen.max(response.seen.map_or(0, |position| split_era(&position).0));
            }
        }
        self.topology.rejoin_sites(seen).await
    }

    /// Fails while any site is rolled back. A copy can't run, and would void the position that the rejoin needs.
    pub fn refuse_copy(&self) -> Result<(), TopologyError> {
        let layout = self.parts.layout.serving()?;
        if self.links.rollback.is_halted(&layout) {
            return Err(SiteError::Conflict(HALTED.into()).into());
        }
        let is_rolled_back =
            |pull: &Pull<'_>| self.links.notes.link(&pull.id).contact == Contact::RolledBack;
        self.links.pulls(&layout).into_iter().find(is_rolled_back).map_or(Ok(()), |Pull { name, .. }| {
            let why = format!("site {name} was restored from older copies of its disks; run `starling site rejoin` there, not here");
            Err(SiteError::Conflict(why).into())
        })
    }

    /// Checks the next page of a bucket's keys with all its sites, and notes the progress at the first pull.
    pub(super) async fn rejoin_page(
        &self,
        layout: &Layout,
        pulls: &[Pull<'_>],
    ) -> Result<(), PullTrouble> {
        let (id, era) = (&pulls[0].id, layout.state.features.site_history().era);
        let resumed = self.links.notes.link(id).rejoin.filter(|(of, _)| *of == era);
        let at = resumed.and_then(|(_, point)| CopyPoint::parse(&point)).unwrap_or_default();
        let mut knowing = Vec::new();
        for pull in pulls {
            // A site that does not name this one has purged nothing with it.
            let Check { response, pulled_before_ms } = self.check(layout, pull, DESCRIBE).await?;
            knowing.extend(response.pull.map(|_| (pull, pulled_before_ms)));
        }
        let mut next = None;
        if knowing.iter().any(|(_, pulled_before_ms)| *pulled_before_ms > 0) {
            let pulls: Vec<_> = knowing.into_iter().map(|(pull, _)| pull).collect();
            let (terms, limit) =
                (self.record_terms(layout), self.parts.runtime.instruments.site_page(MOST_KEYS));
            let listed =
                self.coordinator.list_digests(layout, &terms, (&id.bucket, Level::All), at, limit);
            let keys;
            (keys, next) = listed.await.map_err(needs_all_nodes)?;
            let mut paths = self.differing(layout, pulls[0], keys).await?;
            while !paths.is_empty() {
                let checked = self.remove_purged(layout, &pulls, &paths).await?;
                paths.drain(..checked);
            }
        }
        self.links.notes.change_link(id, |link| {
            link.rejoin = next.map(|point| (era, point.to_text()));
            if link.rejoin.is_none() {
                link.rejoined_era = era;
            }
        });
        Ok(())
    }

    /// The keys whose records the other site does not hold unchanged.
    async fn differing(
        &self,
        layout: &Layout,
        pull: &Pull<'_>,
        listed: Vec<(Key, Option<u64>)>,
    ) -> Result<Vec<KeyPath>, PullTrouble> {
        let expected = |(key, digest): &(Key, Option<u64>)| ExpectedRecord {
            key64: Base64Key(key.clone()),
            digests: [digest.unwrap_or(0); 2].map(HexDigest),
        };
        let ask = ReplicationAsk::Holds { keys: listed.iter().map(expected).collect() };
        let held = self.check(layout, pull, ask).await?.response.held;
        let listed = listed.into_iter().enumerate();
        let differing =
            listed.filter(|(at, (_, digest))| digest.is_none() || held.get(*at) != Some(&true));
        Ok(differing.map(|(_, (key, _))| KeyPath { bucket: pull.id.bucket.clone(), key }).collect())
    }

    /// Removes the purged versions of the leading keys from all replicas. Returns the number of those keys, at least one.
    async fn remove_purged(
        &self,
        layout: &Layout,
        pulls: &[&Pull<'_>],
        paths: &[KeyPath],
    ) -> Result<usize, PullTrouble> {
        let mut numbers = BTreeMap::new();
        self.coordinator.note_purge_numbers(layout, paths, &mut numbers);
        let RecordRun { records: own, error } =
            self.read_run(layout, (paths, Level::All), |_| true).await;
        if let Some(error) = error.filter(|_| own.is_empty()) {
            return Err(needs_all_nodes(error));
        }
        let (mut count, mut pulled_before_ms, mut others) = (own.len(), 0, Vec::new());
        for pull in pulls {
            let keys64 = paths[..count].iter().map(|path| Base64Key(path.key.clone())).collect();
            let check = self.check(layout, pull, ReplicationAsk::Records { keys64 }).await?;
            let ReplicationResponse { records, unread, .. } = check.response;
            if records.is_empty() {
                let damaged = |why| {
                    PullTrouble::Failing(format!(
                        "the rejoin waits for a key at {}: {why}",
                        pull.name
                    ))
                };
                return Err(unread.map_or_else(wrong_response, damaged));
            }
            (count, pulled_before_ms) =
                (count.min(records.len()), pulled_before_ms.max(check.pulled_before_ms));
            others.push(records.into_iter().map(|record| record.map(|it| it.0)));
        }
        if self.has(PlantedBug::RejoinRemovesNew) {
            pulled_before_ms = u64::MAX;
        } else if self.has(PlantedBug::RejoinKeepsAll) {
            pulled_before_ms = 0;
        }
        let mut changed = Vec::new();
        for (path, own) in paths.iter().zip(own).take(count) {
            let theirs = others.iter_mut().map(|records| decode(records.next().flatten()));
            let theirs = theirs.collect::<Result<Vec<_>, _>>()?;
            let kept = without_purged(decode(own)?, &theirs, pulled_before_ms);
            changed.extend(kept.map(|record| (path.clone(), record.to_stored_bytes())));
        }
        self.confirm_epoch(layout).await?;
        let terms = self.record_terms(layout);
        let merged =
            self.coordinator.merge_pulled(layout, &terms, (changed, Level::All), &mut numbers);
        merged.await.map(|()| count).map_err(needs_all_nodes)
    }

    async fn check(
        &self,
        layout: &Layout,
        pull: &Pull<'_>,
        ask: ReplicationAsk,
    ) -> Result<Check, PullTrouble> {
        let (clock, Pull { id, name, site }) = (&self.parts.runtime.clock, pull);
        let waits =
            |why: String| PullTrouble::Failing(format!("the rejoin waits for {name}: {why}"));
        let (sent_ms, sent_at) = (clock.wall_ms(), clock.steady());
        let asked = self.links.ask_for_check(layout, site, &id.bucket, ask).await;
        let response = asked.map_err(|failure| waits(failure.to_string()))?;
        let (now_ms, grace_ms) = (clock.wall_ms(), self.parts.layout.grace_ms(&id.bucket));
        let apart_ms = response.now_ms.map_or(0, |ms| ahead_ms(ms, sent_ms, now_ms).unsigned_abs());
        if apart_ms > CLOCKS_MAY_DIFFER_MS.max(grace_ms / 4) {
            return Err(waits(format!(
                "the clocks of the two sites differ by {} s; correct them",
                apart_ms / 1_000
            )));
        }
        // A purged version is a whole grace older than the last catch-up, and a new one is younger than it. The middle
        // leaves the most room for wrong clocks.
        let taken = clock.steady().saturating_sub(sent_at);
        let behind_ms = response.pull.as_ref().and_then(|pull| behind_ms(pull, taken));
        let pulled_before_ms =
            behind_ms.map_or(0, |ms| now_ms.saturating_sub(ms.saturating_add(grace_ms / 2)));
        Ok(Check { response, pulled_before_ms })
    }
}

/// Removes the old versions that no other site knows, and merges the other sites' records. `None` if nothing changes.
fn without_purged(mut own: Record, theirs: &[Record], pulled_before_ms: u64) -> Option<Record> {
    let before = own.digest();
    own.retain_versions(|version: &Version| {
        version.stamp().wall_ms() >= pulled_before_ms
            || theirs.iter().any(|record| record.context().contains(version.dot()))
    });
    // A pull brings no husks, so a restored tombstone would stay for ever beside another site's later husk.
    theirs.iter().for_each(|record| drop(own.merge(record)));
    (own.digest() != before).then_some(own)
}

fn decode(stored: Option<Bytes>) -> Result<Record, PullTrouble> {
    stored.map_or(Ok(Record::absent()), Record::from_stored_bytes).map_err(|_| wrong_response())
}

fn needs_all_nodes(error: impl std::fmt::Display) -> PullTrouble {
    PullTrouble::Failing(format!(
        "the rejoin needs all nodes of this site; see `starling cluster status`: {error}"
    ))
}
