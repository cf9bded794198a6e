//! The interface between a node and other sites.

use std::time::Duration;

use super::{BoxFuture, TopologyError};
pub use starling_api::replication::{ReplicationAsk, ReplicationRequest, ReplicationResponse};
pub use starling_api::sites::SiteChange;
pub use starling_protocol::cluster::sites::{SiteAddress, SiteError};
use starling_types::{Bucket, ClusterId, FeatureLevel};

/// Calls the nodes of other sites. Each call is one attempt at one of a site's URLs, and the caller sets its deadline.
pub trait SiteTransport: Send + Sync + 'static {
    /// Checks the form of URLs, certificates and token.
    ///
    /// # Errors
    /// A sentence that names the mistake.
    fn check(&self, address: &SiteAddress) -> Result<(), String>;

    /// Asks which cluster a URL leads to.
    fn identify<'a>(
        &'a self,
        address: &'a SiteAddress,
        url: &'a str,
    ) -> BoxFuture<'a, Result<SiteIdentity, SiteFailure>>;

    /// Calls [`super::Service::answer_site`] of the node at a URL. Fails once nothing has arrived for [`longest_silence`].
    fn ask<'a>(
        &'a self,
        address: &'a SiteAddress,
        url: &'a str,
        bucket: &'a Bucket,
        request: &'a ReplicationRequest,
    ) -> BoxFuture<'a, Result<ReplicationResponse, SiteFailure>>;
}

/// The idle timeout of a call to another site. It is longer than the remote node's own wait for its replicas. On a slow
/// link, the whole response may take much longer.
pub const fn longest_silence(ask: &ReplicationAsk) -> Duration {
    Duration::from_secs(if matches!(ask, ReplicationAsk::Records { .. }) { 20 } else { 8 })
}

/// The cluster behind a URL.
#[derive(Clone, Copy, Debug)]
pub struct SiteIdentity {
    pub cluster: ClusterId,
    pub level: FeatureLevel,
}

/// A failed call to another site, with a sentence for operators.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SiteFailure {
    /// The response was `site-conflict`.
    #[error("{0}")]
    Conflict(String),
    /// The response was `site-rolled-back`.
    #[error(
        "that site was restored from older copies of its disks, so sharing has stopped in both directions; run \
         `starling site rejoin` there"
    )]
    RolledBack,
    /// The response is larger than this node accepts.
    #[error("{0}")]
    TooLarge(String),
    /// Any other error, or no response.
    #[error("{0}")]
    Failed(String),
}

impl SiteFailure {
    /// The error for a call that has received nothing for `time`.
    pub fn silent(time: Duration) -> Self {
        Self::Failed(format!(
            "no response for {} s; check the node and the network",
            time.as_secs()
        ))
    }
}

/// The failure that a site's refusal is for its caller, where no HTTP lies between them.
impl From<TopologyError> for SiteFailure {
    fn from(error: TopologyError) -> Self {
        match error {
            TopologyError::Site(SiteError::Conflict(why)) => Self::Conflict(why),
            TopologyError::Site(SiteError::RolledBack) => Self::RolledBack,
            other => Self::Failed(other.to_string()),
        }
    }
}

/// An operator's decision about a site.
#[derive(Clone, Debug)]
pub enum SiteOrder {
    /// Add the site, or change its address.
    Put(SiteChange),
    /// Pull all keys again.
    Copy,
    /// End all sharing with the site.
    Remove,
}
