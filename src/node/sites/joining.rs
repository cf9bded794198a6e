//! Checks a site before it is added to the cluster, or to a bucket.
//!
//! When two sites begin to share a bucket, one has to be *new* to it: that site has no data in the bucket, and has
//! never exchanged a record of it. Otherwise one site may hold a value whose deletion the other has purged.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::contact::DESCRIBE;
use super::{LOCAL_TIMEOUT, Sharing};
use crate::layout::Layout;
use crate::operation::{
    BucketPatch, ReplicationAsk, ReplicationResponse, SiteAddress, SiteError, SiteFailure,
    SiteIdentity, TopologyError,
};
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::HexClusterId;
use starling_peer::messages::{Answer, Request};
use starling_protocol::cluster::sites::{Site, SiteListChange};
use starling_protocol::pull::LinkId;
use starling_types::FeatureLevel;
use starling_types::{Bucket, ClusterId, SiteName};

const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an operator's request waits for a site, at all its URLs together.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(20);

const MAX_URLS: usize = 32;

/// The size limit of a site's address. Every update of the cluster state carries all addresses.
const MAX_ADDRESS_BYTES: usize = 32 << 10;

impl Sharing {
    /// Finds out which cluster an address leads to. One URL has to respond, and all that respond have to agree.
    pub(crate) async fn identify(
        &self,
        name: &SiteName,
        address: &SiteAddress,
    ) -> Result<ClusterId, TopologyError> {
        let layout = self.parts.layout.serving()?;
        let transport =
            self.links.transport().map_err(|failure| unreachable(name, &failure.to_string()))?;
        check_size(address)
            .and_then(|()| transport.check(address))
            .map_err(TopologyError::Wrong)?;
        let asked = address
            .urls
            .iter()
            .map(|url| timeout(IDENTIFY_TIMEOUT, transport.identify(address, url)));
        let mut found = Vec::<SiteIdentity>::new();
        let mut failures = Vec::new();
        for (outcome, url) in join_all(asked).await.into_iter().zip(&address.urls) {
            match outcome {
                Ok(Ok(identity)) => found.push(identity),
                Ok(Err(failure)) => failures.push(format!("{url}: {failure}")),
                Err(_) => failures.push(format!("{url}: no response")),
            }
        }
        let cluster = found.first().ok_or_else(|| unreachable(name, &failures.join(". ")))?.cluster;
        if found.iter().any(|it| it.cluster == layout.state.cluster) {
            return Err(conflict(format!(
                "a URL leads to this cluster; name the nodes of site {name}"
            )));
        }
        if found.iter().any(|it| it.cluster != cluster) {
            return Err(conflict(format!(
                "the URLs lead to different clusters; name only nodes of site {name}"
            )));
        }
        if found.iter().all(|it| it.level < FeatureLevel::OLDEST) {
            return Err(TopologyError::OldSite(format!("site {name}")));
        }
        self.check_access(&layout, name, &Site { cluster, address: address.clone(), copies: 0 })
            .await?;
        Ok(cluster)
    }

    /// Rejects a site's new address if the shared buckets can't be read through it. Otherwise a bad address could
    /// replace a working one.
    async fn check_access(
        &self,
        layout: &Layout,
        name: &SiteName,
        site: &Site,
    ) -> Result<(), TopologyError> {
        let pulls = self.links.pulls(layout);
        let own = pulls.iter().filter(|pull| pull.id.cluster == site.cluster);
        let asked: Vec<_> =
            own.map(|pull| self.describe(layout, &pull.id.bucket, name, site)).collect();
        join_all(asked).await.into_iter().try_for_each(|response| response.map(drop))
    }

    /// Validates a patch's list of sites, and checks with each added site that it can share the bucket. `None` if the
    /// patch has no such list.
    pub(crate) async fn check_list(
        &self,
        bucket: &Bucket,
        patch: Option<&BucketPatch>,
    ) -> Result<Option<SiteListChange>, TopologyError> {
        let Some((patch, names)) = patch.and_then(|patch| Some((patch, patch.sites.as_ref()?)))
        else {
            return Ok(None);
        };
        let layout = self.parts.layout.serving()?;
        let features = &layout.state.features;
        let has_documents = patch.has_documents().unwrap_or(features.has_documents(bucket));
        let mut change = SiteListChange {
            before: features.sites().list_of(bucket),
            after: <_>::default(),
            has_documents,
        };
        for name in names.iter().flatten() {
            change.after.insert(name.clone(), features.sites().named(name)?.cluster);
        }
        if !change.after.is_empty() && patch.is_exact().unwrap_or(features.exact(bucket).is_some())
        {
            return Err(conflict(
                "an exact bucket can't be shared; protect it with backups".into(),
            ));
        }
        let added = change.after.keys().filter(|name| !change.before.contains_key(name));
        let checks: Vec<_> =
            added.map(|name| self.check_added(&layout, bucket, name, &change)).collect();
        join_all(checks).await.into_iter().collect::<Result<(), _>>()?;
        Ok(Some(change))
    }

    async fn check_added(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        name: &SiteName,
        change: &SiteListChange,
    ) -> Result<(), TopologyError> {
        let site = layout.state.features.sites().named(name)?;
        let theirs = self.describe(layout, bucket, name, site).await?;
        let is_new_there = theirs.is_new == Some(true);
        let was_undone = self.was_undone(layout, &(bucket.clone(), site.cluster), &theirs).await;
        if !is_new_there && !was_undone && !self.is_new(bucket).await? {
            return Err(conflict(self.advise(layout, bucket, name).await?));
        }
        let own: BTreeSet<_> = change
            .after
            .values()
            .chain([&layout.state.cluster])
            .copied()
            .map(HexClusterId)
            .collect();
        if let Some(HexClusterId(missing)) = theirs.sites.difference(&own).next() {
            return Err(conflict(format!(
                "site {name} shares bucket {bucket} with cluster {missing} too. If that cluster still exists, add it \
                 here, and name it in the list. If this cluster replaces it, run `starling site remove` for it at \
                 {name}, add this cluster there, and share the bucket there first"
            )));
        }
        // The new site sets its list last, and checks the rest then.
        if is_new_there && !theirs.sites.contains(&HexClusterId(layout.state.cluster)) {
            return Ok(());
        }
        if theirs.sites != own {
            return Err(conflict(format!(
                "bucket {bucket} at site {name} does not name all these sites yet; set its list there first, and here last"
            )));
        }
        if theirs.documents != change.has_documents {
            let documents = theirs.documents;
            return Err(conflict(format!(
                "bucket {bucket} has documents = {documents} at site {name}; set the same here (--documents {documents})"
            )));
        }
        Ok(())
    }

    /// Whether a rollback of this site has taken the other site off its list. The name may then be added again, and the
    /// rejoin keeps purged keys from returning.
    async fn was_undone(
        &self,
        layout: &Layout,
        link: &LinkId,
        theirs: &ReplicationResponse,
    ) -> bool {
        let Some(seen) = &theirs.seen else { return false };
        self.links.rollback.has_lost(layout, &link.0, seen).await
            && !layout.state.features.site_history().ended.contains(link)
    }

    async fn describe(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        name: &SiteName,
        site: &Site,
    ) -> Result<ReplicationResponse, TopologyError> {
        self.ask_in_time(layout, bucket, name, site, DESCRIBE).await
    }

    pub(super) async fn ask_in_time(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        name: &SiteName,
        site: &Site,
        ask: ReplicationAsk,
    ) -> Result<ReplicationResponse, TopologyError> {
        match timeout(DESCRIBE_TIMEOUT, self.links.ask(layout, site, bucket, ask)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(SiteFailure::Conflict(why))) => Err(conflict(why)),
            Ok(Err(failure)) => Err(unreachable(name, &failure.to_string())),
            Err(_) => Err(unreachable(name, "no response")),
        }
    }

    /// Whether this cluster holds nothing of a bucket, and has never exchanged a record of it.
    pub(super) async fn is_new(&self, bucket: &Bucket) -> Result<bool, TopologyError> {
        let deadline = Instant::now() + LOCAL_TIMEOUT;
        loop {
            let layout = self.parts.layout.serving()?;
            match self.is_new_in(&layout, bucket, deadline).await {
                Err(_) if self.parts.layout.is_past(&layout.stamp) && Instant::now() < deadline => {
                }
                outcome => return outcome,
            }
        }
    }

    async fn is_new_in(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        deadline: Instant,
    ) -> Result<bool, TopologyError> {
        let features = &layout.state.features;
        if self.has(PlantedBug::JoinsWithData) {
            return Ok(true);
        }
        let has_shared = features.has_exchanged(bucket) && !self.has(PlantedBug::JoinsAgain);
        if has_shared || features.exact(bucket).is_some() {
            return Ok(false);
        }
        let request = Request::Holdings { bucket: bucket.clone() };
        let asked = layout.peers.iter().map(|peer| {
            self.parts.peers.call_until_stop(&layout.stamp, peer, request.clone(), deadline)
        });
        let mut silent = None;
        for (answer, peer) in join_all(asked).await.into_iter().zip(&layout.peers) {
            match answer {
                Ok(Answer::Holdings(Some(_))) => return Ok(false),
                Ok(Answer::Holdings(None)) => {}
                _ => silent = Some(&peer.id),
            }
        }
        silent.map_or(Ok(true), |node| {
            let why = format!("{node} does not respond, so its cluster can't tell whether it is new to bucket {bucket}; retry once the node is back");
            Err(SiteError::Unreachable(why).into())
        })
    }
}

fn check_size(SiteAddress { urls, ca, token }: &SiteAddress) -> Result<(), String> {
    if !(1..=MAX_URLS).contains(&urls.len()) {
        return Err(format!("a site has 1 to {MAX_URLS} URLs"));
    }
    if urls.iter().chain(ca).chain(token).map(String::len).sum::<usize>() > MAX_ADDRESS_BYTES {
        let kib = MAX_ADDRESS_BYTES >> 10;
        return Err(format!(
            "urls, ca and token have at most {kib} KiB together; send only the site's own certificate authority"
        ));
    }
    Ok(())
}

fn conflict(why: String) -> TopologyError {
    SiteError::Conflict(why).into()
}

fn unreachable(name: &SiteName, why: &str) -> TopologyError {
    SiteError::Unreachable(format!(
        "site {name} could not be asked, and nothing was changed. {why}"
    ))
    .into()
}
