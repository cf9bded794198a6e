//! Shows the pulls in `GET /v1/sites` and in metrics.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::Sharing;
use crate::layout::Layout;
use crate::links::Pull;
use crate::operation::OperationError;
use starling_api::sites::{PullState, PullView, SiteView, SitesView};
use starling_protocol::pull::{PullId, PullTrouble};
use starling_telemetry::Sample;
use starling_types::{Bucket, ClusterId};

#[derive(Clone, Copy, Default)]
struct FetchCount {
    records: u64,
    bytes: u64,
}

/// The records that this node has fetched, by site and bucket.
#[derive(Default)]
pub(super) struct FetchCounts(Mutex<BTreeMap<(ClusterId, Bucket), FetchCount>>);

impl FetchCounts {
    pub fn add<'a>(&self, id: &PullId, records: impl Iterator<Item = &'a Bytes>) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry((id.cluster, id.bucket.clone())).or_default();
        for record in records {
            count.records += 1;
            count.bytes += record.len() as u64;
        }
    }

    fn of(&self, id: &PullId) -> FetchCount {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.get(&(id.cluster, id.bucket.clone())).copied().unwrap_or_default()
    }
}

impl Sharing {
    pub fn view(&self) -> Result<SitesView, OperationError> {
        let layout = self.parts.layout.serving()?;
        let (pulls, mut sites) = (self.links.pulls(&layout), BTreeMap::new());
        for (name, site) in layout.state.features.sites().all() {
            let own = pulls.iter().filter(|pull| pull.name == name);
            let buckets = own
                .map(|pull| (pull.id.bucket.clone(), self.pull_view(&layout, &pull.id)))
                .collect();
            sites.insert(
                name.clone(),
                SiteView {
                    cluster_id: site.cluster.to_string(),
                    urls: site.address.urls.clone(),
                    buckets,
                },
            );
        }
        Ok(SitesView { sites })
    }

    fn pull_view(&self, layout: &Layout, id: &PullId) -> PullView {
        let note = self.links.notes.get(id);
        let (state, error) = match &note.trouble {
            Some((PullTrouble::Waiting, _)) => (PullState::Waiting, None),
            Some((PullTrouble::Failing(error), _)) => (PullState::Failing, Some(error.clone())),
            Some((PullTrouble::Differs, _)) => (PullState::Differs, None),
            None if note.is_copying() => (PullState::Copying, None),
            None => (PullState::Following, None),
        };
        let behind_seconds = note.behind_ms.map(|ms| ms as f64 / 1_000.0);
        PullView { state, behind_seconds, node: self.links.puller_of(layout, id).id.clone(), error }
    }

    pub(super) fn samples(&self) -> Vec<Sample> {
        let Some(layout) = self.parts.layout.get() else { return Vec::new() };
        self.links.pulls(&layout).iter().flat_map(|pull| self.samples_of(&layout, pull)).collect()
    }

    fn samples_of(&self, layout: &Layout, pull: &Pull<'_>) -> Vec<Sample> {
        let (view, fetched) = (self.pull_view(layout, &pull.id), self.fetched.of(&pull.id));
        let label = |sample: Sample| {
            sample
                .with_label("site", pull.name.as_str())
                .with_label("bucket", pull.id.bucket.as_str())
        };
        let states = PullState::ALL.map(|state| {
            let sample = Sample::gauge(
                "site_state",
                "1 for the present state of a pull from another site",
                f64::from(view.state == state),
            );
            label(sample).with_label("state", state.to_string())
        });
        let help =
            "This site has all writes that the other site had acknowledged this many seconds ago";
        let behind =
            view.behind_seconds.map(|seconds| Sample::gauge("site_behind_seconds", help, seconds));
        let counters = [
            Sample::counter(
                "site_fetched_records",
                "Records that this node has fetched from another site",
                fetched.records as f64,
            ),
            Sample::counter(
                "site_fetched_bytes",
                "The stored size of the records fetched from another site",
                fetched.bytes as f64,
            ),
        ];
        states.into_iter().chain(behind.into_iter().chain(counters).map(label)).collect()
    }
}
