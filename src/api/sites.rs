//! `/v1/sites` and below.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::display_as_in_json;
use starling_types::{Bucket, NodeId, SiteName};

/// The addresses and credentials of another cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteChange {
    /// The HTTP ports of some of its nodes, or of a proxy in front of them.
    #[schemars(length(min = 1, max = 32))]
    pub urls: Vec<String>,
    /// The certificate authorities of those ports, in PEM. Absent: those of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub ca: Option<String>,
    /// A token of that cluster with the right `replicate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub token: Option<String>,
}

impl std::fmt::Debug for SiteChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SiteChange").field("urls", &self.urls).finish_non_exhaustive()
    }
}

/// The other sites, and this site's pulls from them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Sites")]
pub struct SitesView {
    /// The sites, by name.
    pub sites: BTreeMap<SiteName, SiteView>,
}

/// Another cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Site")]
pub struct SiteView {
    /// The cluster's id, 32 hex digits.
    pub cluster_id: String,
    /// The URLs at which this site calls it.
    pub urls: Vec<String>,
    /// The buckets that are shared with it.
    pub buckets: BTreeMap<Bucket, PullView>,
    /// How far its clock is ahead of this site's; negative if it is behind. Absent unless they differ by over 2 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "f64")]
    pub clock_ahead_seconds: Option<f64>,
}

/// The pull of one bucket from one site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Pull")]
pub struct PullView {
    /// The state of the pull. If several states apply, the first of these is shown: `waiting`, `failing`, `differs`,
    /// `copying`, `following`.
    pub state: PullState,
    /// The replication lag: this site has all writes that the other site had acknowledged at `quorum` this long ago.
    /// `null` until the first copy ends.
    pub behind_seconds: Option<f64>,
    /// The node that pulls.
    pub node: NodeId,
    /// The cause of the state `failing`.
    pub error: Option<String>,
    /// Present while a rollback stops the pull: the site that has to rejoin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "RolledBack")]
    pub rolled_back: Option<RolledBack>,
    /// Whether the bucket at the other site named this site when it last responded. Absent if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub named_there: Option<bool>,
    /// The other site's pull from this one. Absent until that site has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ReversePull")]
    pub reverse: Option<ReversePull>,
}

/// The site that was restored from older copies of its disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RolledBack {
    /// This site.
    Here,
    /// The other site.
    There,
}

/// A pull, as the site that is pulled from knows it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReversePull {
    /// The state of the pull; `null` while the pulling site does not respond, or no longer shares the bucket.
    pub state: Option<PullState>,
    /// The pulling site has all writes that were acknowledged at `quorum` this long ago. `null` until its first copy
    /// ends.
    pub behind_seconds: Option<f64>,
    /// The cause of the state `failing`.
    pub error: Option<String>,
}

/// The state of a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum PullState {
    /// The other site has not added this site to the bucket's `sites`.
    Waiting,
    /// The last attempt has failed.
    Failing,
    /// The two sites disagree on which sites share the bucket. Changes are replicated, but purges wait.
    Differs,
    /// All keys are being compared. Later changes wait.
    Copying,
    /// Changes flow.
    Following,
    /// A state of a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl PullState {
    /// The states of this release.
    pub const ALL: [Self; 5] =
        [Self::Waiting, Self::Failing, Self::Differs, Self::Copying, Self::Following];
}

display_as_in_json!(PullState);
