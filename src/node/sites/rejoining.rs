//! Lets a site share again after it was rolled back (correctness, section 19, rule 13).
//!
//! The restored disks may hold values that the other sites have deleted and purged since. The other sites had pulled
//! every old version. So an old version that they don't know was purged, and is removed. Newer versions stay.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Sharing;
use super::contact::{DESCRIBE, HALTED, ahead_ms, wrong_response};
use super::records::RecordRun;
use crate::layout::{Layout, Peer};
use crate::links::Pull;
use crate::operation::{ReplicationAsk, ReplicationResponse, SiteError, TopologyError};
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::{Base64Key, ExpectedRecord, HexDigest, MOST_KEYS};
use starling_protocol::causality::{Context, Record};
use starling_protocol::cluster::site_history::split_era;
use starling_protocol::document::DocumentState;
use starling_protocol::listing::CopyPoint;
use starling_protocol::pull::{CLOCKS_MAY_DIFFER_MS, Contact, PullId, PullTrouble};
use starling_types::{ActorId, Bucket, Key, KeyPath, Level};

/// Another site's knowledge of a key.
struct Testimony {
    record: Record,
    /// The site had pulled every version with an earlier stamp. Zero if it can't tell.
    pulled_before_ms: u64,
    /// The site was rolled back too, so its record may hold purged versions.
    is_restored: bool,
}

impl Sharing {
    /// Ends a halt. It also works if no rollback was noticed, for an operator who knows of one.
    pub(crate) async fn rejoin(&self) -> Result<(), TopologyError> {
        let layout = self.parts.layout.serving()?;
        let links = &self.links;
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
    pub(crate) fn refuse_copy(&self) -> Result<(), TopologyError> {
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
        let id = &pulls[0].id;
        let era = layout.state.features.site_history().era;
        let resumed = self.links.notes.link(id).rejoin.filter(|(of, _)| *of == era);
        let at = resumed.and_then(|(_, point)| CopyPoint::parse(&point));
        let mut sharing = Vec::new();
        let mut may_have_purged = false;
        for pull in pulls {
            // A site that does not name this one has purged nothing with it.
            let response = self.check(layout, pull, DESCRIBE).await?;
            may_have_purged |= response.caught_up_ms.is_some();
            sharing.extend(response.pull.map(|_| pull));
        }
        let mut next = None;
        if may_have_purged {
            if at.is_none() {
                self.refuse_hints(layout).await?;
            }
            let terms = self.record_terms(layout);
            let limit = self.parts.runtime.instruments.site_page(MOST_KEYS);
            let listed = self.coordinator.list_digests(
                layout,
                &terms,
                &id.bucket,
                Level::All,
                at.unwrap_or_default(),
                limit,
            );
            let keys;
            (keys, next) = listed.await.map_err(needs_all_nodes)?;
            let keys = self.differing(layout, &sharing, keys).await?;
            let mut paths: Vec<_> =
                keys.map(|key| KeyPath { bucket: id.bucket.clone(), key }).collect();
            while !paths.is_empty() {
                let checked = self.remove_purged(layout, &sharing, &paths).await?;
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

    /// Fails while any node stores hints. A restored hint could bring a purged key back after its check.
    async fn refuse_hints(&self, layout: &Layout) -> Result<(), PullTrouble> {
        let statuses = self.statuses(layout, layout.peers.iter()).await;
        for Peer { id, .. } in layout.peers.iter().map(|peer| &**peer) {
            let status = statuses
                .get(id)
                .ok_or_else(|| needs_all_nodes(format!("{id} does not respond")))?;
            if status.hints.iter().any(|hints| hints.count > 0) {
                return Err(PullTrouble::Failing(format!(
                    "the rejoin waits until {id} has delivered its hints"
                )));
            }
        }
        Ok(())
    }

    /// The keys whose records some other site does not hold unchanged.
    async fn differing(
        &self,
        layout: &Layout,
        pulls: &[&Pull<'_>],
        mut listed: Vec<(Key, Option<u64>)>,
    ) -> Result<impl Iterator<Item = Key> + use<>, PullTrouble> {
        let expected = |(key, digest): &(Key, Option<u64>)| ExpectedRecord {
            key64: Base64Key(key.clone()),
            digests: [digest.unwrap_or(0); 2].map(HexDigest),
        };
        for pull in pulls {
            let ask = ReplicationAsk::Holds { keys: listed.iter().map(expected).collect() };
            let mut held = self.check(layout, pull, ask).await?.held.into_iter();
            for (_, digest) in &mut listed {
                if held.next() != Some(true) {
                    *digest = None;
                }
            }
        }
        Ok(listed.into_iter().filter(|(_, digest)| digest.is_none()).map(|(key, _)| key))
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
            self.read_run(layout, paths, Level::All, |_| true).await;
        if let Some(error) = error.filter(|_| own.is_empty()) {
            return Err(needs_all_nodes(error));
        }
        let mut count = own.len();
        let mut responses = Vec::new();
        for pull in pulls {
            let keys64 = paths[..count].iter().map(|path| Base64Key(path.key.clone())).collect();
            let response = self.check(layout, pull, ReplicationAsk::Records { keys64 }).await?;
            if response.records.is_empty() {
                let damaged = |why| {
                    PullTrouble::Failing(format!(
                        "the rejoin waits for a key at {}: {why}",
                        pull.name
                    ))
                };
                return Err(response.unread.map_or_else(wrong_response, damaged));
            }
            count = count.min(response.records.len());
            responses.push(response);
        }
        let mut changed = Vec::new();
        for (at, (path, own)) in paths.iter().zip(own).take(count).enumerate() {
            let theirs = responses.iter().map(|response| {
                Ok(Testimony {
                    record: decode(response.records[at].clone().map(|record| record.0))?,
                    pulled_before_ms: self.pulled_before_ms(&path.bucket, response),
                    is_restored: response.is_restored,
                })
            });
            let theirs = theirs.collect::<Result<Vec<_>, PullTrouble>>()?;
            let mut record = decode(own)?;
            let before = record.digest();
            merge_all(&mut record, &theirs);
            if layout.state.features.has_documents(&path.bucket) {
                self.remove_fields(&mut record, &theirs);
            }
            remove_versions(&mut record, &theirs);
            if record.digest() != before {
                changed.push((path.clone(), record.to_stored_bytes()));
            }
        }
        self.confirm_epoch(layout).await?;
        let terms = self.record_terms(layout);
        let merged =
            self.coordinator.merge_pulled(layout, &terms, changed, Level::All, &mut numbers);
        merged.await.map(|()| count).map_err(needs_all_nodes)
    }

    /// An edit after the rollback copies a purged document into a new version, perhaps at this moment. So this adds the
    /// DELETE again, as if it were concurrent with the edit.
    fn remove_fields(&self, record: &mut Record, theirs: &[Testimony]) {
        let runtime = &self.parts.runtime;
        let state_of = |record| DocumentState::of_record(record, runtime.shared_ms());
        let states =
            theirs.iter().map(|site| state_of(&site.record)).collect::<Result<Vec<_>, _>>();
        let (Ok(own), Ok(states)) = (state_of(record), states) else { return };
        let deletion = own.deletion_of(|slot, date_ms| {
            was_purged(theirs, date_ms, |at| states[at].has_slot(slot))
        });
        if let Some(deletion) = deletion {
            record.update(
                &Context::empty(),
                deletion,
                runtime.next_stamp(None),
                ActorId::new(runtime.random.u64()),
                0,
            );
        }
    }

    /// A purged version is a whole grace older than the other site's last catch-up, and a new one is younger than it.
    /// The middle leaves the most room for wrong clocks.
    fn pulled_before_ms(&self, bucket: &Bucket, response: &ReplicationResponse) -> u64 {
        match response.caught_up_ms {
            _ if self.has(PlantedBug::RejoinRemovesNew) => u64::MAX,
            _ if self.has(PlantedBug::RejoinKeepsAll) => 0,
            date_ms => date_ms.unwrap_or(0).saturating_sub(self.parts.layout.grace_ms(bucket) / 2),
        }
    }

    /// For the rejoin of the site of the pull `id`, whose data is of `era`: when this site last had the writes of all its
    /// sites. `None` if it may have lost records since.
    pub(super) fn caught_up_ms(&self, layout: &Layout, id: &PullId, era: u64) -> Option<u64> {
        self.proved_note(id).behind_ms?;
        let notes = &self.links.notes;
        let now_ms = self.parts.runtime.agreed_ms();
        // A clock may have been wrong then, or may have jumped since. So date each catch-up in both ways.
        let dates = self.links.pulls_of(layout, &id.bucket).into_iter().flat_map(|pull| {
            let by_age = notes.get(&pull.id).behind_ms.map(|ms| now_ms.saturating_sub(ms));
            [by_age, notes.link(&pull.id).caught_up_in(if pull.id == *id { era } else { u64::MAX })]
        });
        dates.flatten().min()
    }

    async fn check(
        &self,
        layout: &Layout,
        pull: &Pull<'_>,
        ask: ReplicationAsk,
    ) -> Result<ReplicationResponse, PullTrouble> {
        let Pull { id, name, site } = pull;
        let waits =
            |why: String| PullTrouble::Failing(format!("the rejoin waits for {name}: {why}"));
        let sent_ms = self.parts.runtime.agreed_ms();
        let asked = self.links.ask_for_check(layout, site, &id.bucket, ask).await;
        let response = asked.map_err(|failure| waits(failure.to_string()))?;
        let apart_ms = response
            .now_ms
            .map_or(0, |ms| ahead_ms(ms, sent_ms, self.parts.runtime.agreed_ms()).unsigned_abs());
        if apart_ms > CLOCKS_MAY_DIFFER_MS.max(self.parts.layout.grace_ms(&id.bucket) / 4) {
            return Err(waits(format!(
                "the clocks of the two sites differ by {} s; correct them",
                apart_ms / 1_000
            )));
        }
        Ok(response)
    }
}

/// Merges husks too, because a restored tombstone would otherwise stay for ever beside a later husk. But while an intact
/// site still has the tombstone, this site needs it too: only a record with versions spreads its larger context.
fn merge_all(own: &mut Record, theirs: &[Testimony]) {
    let takes_husks =
        theirs.iter().all(|site| site.is_restored || site.record.versions().is_empty());
    for Testimony { record, .. } in theirs.iter().filter(|it| takes_husks || !it.record.is_husk()) {
        drop(own.merge(record));
    }
}

fn remove_versions(own: &mut Record, theirs: &[Testimony]) {
    own.retain_versions(|version| {
        !was_purged(theirs, version.stamp().wall_ms(), |at| {
            theirs[at].record.context().contains(version.dot())
        })
    });
}

/// Whether a write of this date was purged. `knows` says for each site's index whether that site has seen the write.
fn was_purged(theirs: &[Testimony], date_ms: u64, knows: impl Fn(usize) -> bool) -> bool {
    let sites = || theirs.iter().enumerate();
    sites().any(|(at, site)| !knows(at) && date_ms < site.pulled_before_ms)
        && sites().all(|(at, site)| !knows(at) || site.is_restored)
}

fn decode(stored: Option<Bytes>) -> Result<Record, PullTrouble> {
    stored.map_or(Ok(Record::absent()), Record::from_stored_bytes).map_err(|_| wrong_response())
}

fn needs_all_nodes(error: impl std::fmt::Display) -> PullTrouble {
    // The rest of the error is advice for clients.
    let error = error.to_string();
    let cause = error.split(';').next().unwrap_or_default();
    PullTrouble::Failing(format!(
        "the rejoin needs all nodes of this site, with room on their disks; see `starling cluster status`: {cause}"
    ))
}
