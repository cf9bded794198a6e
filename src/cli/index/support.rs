//! Explains that a cluster is too old for indexes. Its nodes only complain of an unknown field or path.

use anyhow::bail;

use crate::client::Client;
use crate::exit::Unanswered;
use starling_types::INDEXES_SINCE;

/// Fails if the cluster is known to be too old for indexes.
pub(crate) async fn require(client: &Client) -> anyhow::Result<()> {
    match client.get_json("/v1/cluster").await {
        Ok(cluster) if cluster["feature_level"].as_u64() < Some(INDEXES_SINCE.get().into()) => {
            bail!(
                "this cluster can't have indexes yet. Upgrade all nodes to release 0.4.0 or later, and finish the upgrade; \
             `starling cluster status` shows how far it is"
            )
        }
        _ => Ok(()),
    }
}

/// Replaces the error of a request about indexes, if the cluster is too old for them.
pub(crate) async fn explain<T>(client: &Client, result: anyhow::Result<T>) -> anyhow::Result<T> {
    if result.as_ref().is_err_and(|error| !error.is::<Unanswered>()) {
        require(client).await?;
    }
    result
}
