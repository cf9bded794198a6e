//! Shows the pulls in `GET /v1/sites` and in metrics.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Sharing;
use crate::layout::Layout;
use crate::links::Pull;
use crate::operation::OperationError;
use starling_api::sites::{PullState, PullView, ReversePull, RolledBack, SiteView, SitesView};
use starling_protocol::pull::{Contact, PullId, PullNote, PullTrouble};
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
    pub(super) fn add<'a>(&self, id: &PullId, records: impl Iterator<Item = &'a Bytes>) {
        let mut counts = self.0.lock();
        let count = counts.entry((id.cluster, id.bucket.clone())).or_default();
        for record in records {
            count.records += 1;
            count.bytes += record.len() as u64;
        }
    }

    fn of(&self, id: &PullId) -> FetchCount {
        let counts = self.0.lock();
        counts.get(&(id.cluster, id.bucket.clone())).copied().unwrap_or_default()
    }
}

impl Sharing {
    pub(crate) fn view(&self) -> Result<SitesView, OperationError> {
        let layout = self.parts.layout.serving()?;
        let pulls = self.links.pulls(&layout);
        let mut sites = BTreeMap::new();
        for (name, site) in layout.state.features.sites().all() {
            let own = pulls.iter().filter(|pull| pull.name == name);
            let view =
                |pull: &Pull<'_>| (pull.id.bucket.clone(), self.pull_view(&layout, &pull.id));
            let clocks =
                own.clone().filter_map(|pull| self.links.notes.link(&pull.id).wrong_clock_ms());
            sites.insert(
                name.clone(),
                SiteView {
                    cluster_id: site.cluster.to_string(),
                    urls: site.address.urls.clone(),
                    buckets: own.map(view).collect(),
                    clock_ahead_seconds: clocks
                        .max_by_key(|ms| ms.unsigned_abs())
                        .map(|ms| ms as f64 / 1_000.0),
                },
            );
        }
        Ok(SitesView { sites })
    }

    fn pull_view(&self, layout: &Layout, id: &PullId) -> PullView {
        let note = self.proved_note(id);
        let link = self.links.notes.link(id);
        let (state, error) = state_of(&note);
        let rolled_back = match link.contact {
            _ if self.links.rollback.is_halted(layout) => Some(RolledBack::Here),
            Contact::RolledBack => Some(RolledBack::There),
            _ => None,
        };
        let reverse = link.reverse.as_ref().map(|note| match link.is_pulled() {
            true => reverse_pull(note),
            false => ReversePull { state: None, error: None, ..reverse_pull(note) },
        });
        PullView {
            state,
            behind_seconds: behind_seconds(&note),
            node: self.links.puller_of(layout, id).id.clone(),
            error,
            rolled_back,
            named_there: link.is_named,
            reverse,
        }
    }

    /// A pull, as it is reported to the site that it pulls from.
    pub(super) fn pull_for_site(&self, id: &PullId) -> ReversePull {
        reverse_pull(&self.proved_note(id))
    }

    pub(super) fn samples(&self) -> Vec<Sample> {
        let Some(layout) = self.parts.layout.get() else { return Vec::new() };
        self.links.pulls(&layout).iter().flat_map(|pull| self.samples_of(&layout, pull)).collect()
    }

    fn samples_of(&self, layout: &Layout, pull: &Pull<'_>) -> Vec<Sample> {
        let view = self.pull_view(layout, &pull.id);
        let fetched = self.fetched.of(&pull.id);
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
        let help =
            "The other site has all writes that this site had acknowledged this many seconds ago";
        let reverse = view.reverse.and_then(|reverse| reverse.behind_seconds);
        let reverse =
            reverse.map(|seconds| Sample::gauge("site_reverse_behind_seconds", help, seconds));
        let help = "How far the other site's clock is ahead at least; negative if it is behind";
        let link = self.links.notes.link(&pull.id);
        let clock = link.clock_ahead_ms.filter(|_| link.is_reached());
        let clock =
            clock.map(|ms| Sample::gauge("site_clock_ahead_seconds", help, ms as f64 / 1_000.0));
        let gauges = [behind, reverse, clock].into_iter().flatten();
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
        states.into_iter().chain(gauges.chain(counters).map(label)).collect()
    }
}

fn state_of(note: &PullNote) -> (PullState, Option<String>) {
    match &note.trouble {
        Some((PullTrouble::Waiting, _)) => (PullState::Waiting, None),
        Some((PullTrouble::Failing(error), _)) => (PullState::Failing, Some(error.clone())),
        Some((PullTrouble::Differs, _)) => (PullState::Differs, None),
        None if note.is_copying() => (PullState::Copying, None),
        None => (PullState::Following, None),
    }
}

fn behind_seconds(note: &PullNote) -> Option<f64> {
    note.behind_ms.map(|ms| ms as f64 / 1_000.0)
}

fn reverse_pull(note: &PullNote) -> ReversePull {
    let (state, error) = state_of(note);
    ReversePull { state: Some(state), behind_seconds: behind_seconds(note), error }
}
