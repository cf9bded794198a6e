//! Explains a refused join. No step of the advice loses a write.

use tokio::time::timeout;

use super::{LOCAL_TIMEOUT, Sharing};
use crate::coordinator::census::count_keys;
use crate::layout::Layout;
use crate::operation::{ReplicationAsk, TopologyError};
use starling_api::replication::KeyCount;
use starling_protocol::causality::{Record, Version};
use starling_protocol::listing::CopyPoint;
use starling_types::{Bucket, KeyPath, Level, SiteName};

/// How many keys are read in order to tell a copy from an original.
const SAMPLE_KEYS: usize = 200;

/// One site's part of a bucket.
#[derive(Clone, Copy)]
struct Holdings {
    count: Option<KeyCount>,
    /// `None` if the site's release does not report it.
    has_exchanged: Option<bool>,
    names_sites: bool,
}

impl Sharing {
    /// Explains a join in which neither site is new.
    pub(super) async fn advise(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        name: &SiteName,
    ) -> Result<String, TopologyError> {
        let features = &layout.state.features;
        let ask = ReplicationAsk::Describe { count: true };
        let asked = self.ask_in_time(layout, bucket, name, features.sites().named(name)?, ask);
        let (theirs, count) = tokio::join!(asked, self.count(layout, bucket));
        let theirs = theirs?;
        let has_exchanged = Some(features.has_exchanged(bucket));
        let here =
            Holdings { count, has_exchanged, names_sites: features.sites().is_shared(bucket) };
        let there = Holdings {
            count: theirs.count,
            has_exchanged: theirs.has_exchanged,
            names_sites: theirs.sites.len() > 1,
        };
        Ok(advice(bucket, name, here, there))
    }

    /// Estimates the keys of a bucket. `None` if they can't be counted now.
    pub(super) async fn count(&self, layout: &Layout, bucket: &Bucket) -> Option<KeyCount> {
        let counted = timeout(LOCAL_TIMEOUT, count_keys(&self.parts.peers, layout)).await;
        let keys = counted.ok()?.ok()?.get(bucket).map_or(0, |count| count.live.keys);
        let terms = self.record_terms(layout);
        let at = CopyPoint::default();
        let listed =
            self.coordinator.list_digests(layout, &terms, bucket, Level::Quorum, at, SAMPLE_KEYS);
        let sample = listed.await.ok()?.0.into_iter();
        let paths: Vec<_> =
            sample.map(|(key, _)| KeyPath { bucket: bucket.clone(), key }).collect();
        let is_copied =
            |version: &Version| version.value().is_some_and(|it| it.written().is_some());
        let is_copy = |record: &Record| record.versions().iter().any(is_copied);
        let read = self.read_run(layout, &paths, Level::Quorum, is_copy).await.records;
        let copied = keys * read.iter().flatten().count() as u64 / read.len().max(1) as u64;
        Some(KeyCount { keys, copied })
    }
}

impl Holdings {
    /// The price of emptying the bucket. Original values count first, because a restored or imported one is probably
    /// older than its original. `None` if a drop would not make the site new, or may not.
    fn price(self) -> Option<(u64, u64)> {
        let price = |KeyCount { keys, copied }| (keys.saturating_sub(copied), keys);
        (self.has_exchanged == Some(false)).then(|| self.count.map_or((u64::MAX, 0), price))
    }

    fn may_have_keys(self) -> bool {
        self.count.is_none_or(|count| count.keys > 0)
    }

    fn describe(self) -> String {
        let mut text = match self.count.map(|count| count.keys) {
            None => "has keys or deletions".into(),
            Some(0) if self.has_exchanged == Some(true) => "has no keys".into(),
            Some(0) => "has only deleted keys".into(),
            Some(1) => "has 1 key".into(),
            Some(keys) => format!("has about {keys} keys"),
        };
        if let Some(count) = self.count.filter(|count| count.copied > 0) {
            text += &format!(" ({} from a restore or an import)", count.copied);
        }
        if self.has_exchanged == Some(true) {
            text += ", and has shared the bucket before";
        }
        text
    }
}

/// Says what each site holds, and how to make the cheaper one new.
fn advice(bucket: &Bucket, name: &SiteName, here: Holdings, there: Holdings) -> String {
    let this = (here, "here");
    let other = (there, &*format!("at {name}"));
    let steps = match (here.price(), there.price()) {
        (None, None) if there.has_exchanged.is_none() => {
            format!("If {name} has never shared it: {}", steps(bucket, other, this))
        }
        (None, None) => {
            "A drop does not make either site new. Share another bucket, or use a new cluster"
                .into()
        }
        (Some(own), theirs) if theirs.is_none_or(|theirs| own <= theirs) => {
            steps(bucket, this, other)
        }
        _ => steps(bucket, other, this),
    };
    format!(
        "bucket {bucket} can't be shared, because neither site is new to it: this site {}; {name} {}. {steps}",
        here.describe(),
        there.describe()
    )
}

/// The steps that empty the bucket at the site `at`, and share it with the site `other`. They always export, because a
/// count may be outdated.
fn steps(
    bucket: &Bucket,
    (emptied, at): (Holdings, &str),
    (kept, other): (Holdings, &str),
) -> String {
    let unshare = match emptied.names_sites {
        true => format!("`starling bucket set {bucket} --sites none --yes`, "),
        false => String::new(),
    };
    let mut steps = format!(
        "Empty it {at}: stop its clients {at}, note its properties and indexes, and run {unshare}`starling export {bucket} {bucket}.ndjson` and \
         `starling bucket drop {bucket} --yes`. Then set the properties and indexes again, and share it, first {other} and last {at}. If the exported keys matter, \
         run `starling import {bucket} {bucket}.ndjson --only-missing` {at}: that adds the missing keys, and lists those \
         that differ"
    );
    if emptied.may_have_keys() && kept.may_have_keys() {
        steps += &format!(". Of those, the values {other} stay");
        if kept.price().is_some() {
            steps += &format!(
                "; if the values {at} are the newer ones, swap the two sites in these steps"
            );
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice_for(here: (u64, u64, bool), there: (u64, u64, bool)) -> String {
        let [here, there] = [here, there].map(|(keys, copied, has_exchanged)| Holdings {
            count: Some(KeyCount { keys, copied }),
            has_exchanged: Some(has_exchanged),
            names_sites: false,
        });
        let bucket = Bucket::new("b").expect("valid");
        let name = SiteName::new("nyc").expect("valid");
        advice(&bucket, &name, here, there)
    }

    #[test]
    fn the_site_with_fewer_original_keys_is_emptied_unless_it_has_shared_the_bucket() {
        for (here, there, expected) in [
            (
                (200, 0, false),
                (0, 0, false),
                "this site has about 200 keys; nyc has only deleted keys. Empty it at nyc",
            ),
            (
                (1, 0, false),
                (200, 0, false),
                "this site has 1 key; nyc has about 200 keys. Empty it here",
            ),
            (
                (1, 0, false),
                (200, 0, false),
                "the values at nyc stay; if the values here are the newer ones, swap",
            ),
            (
                (2, 0, false),
                (200, 199, false),
                "(199 from a restore or an import). Empty it at nyc",
            ),
            ((1, 0, true), (200, 0, false), "Empty it at nyc"),
            (
                (200, 0, false),
                (0, 0, true),
                "nyc has no keys, and has shared the bucket before. Empty it here",
            ),
            ((1, 0, true), (1, 0, true), "A drop does not make either site new"),
        ] {
            assert!(advice_for(here, there).contains(expected), "{}", advice_for(here, there));
        }
    }
}
