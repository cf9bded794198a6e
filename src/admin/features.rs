//! Explains that a cluster is too old for a feature. The old nodes' own errors mention only an unknown field or path.

use anyhow::bail;
use serde::Deserialize;

use crate::client::Client;
use crate::errors::Unanswered;

use starling_types::{
    FeatureLevel, INDEX_PREFIXES_SINCE, INDEXES_SINCE, LIMITS_SINCE, SITES_SINCE,
};

/// Some fields of `GET /v1/cluster`, for callers that must not fail on the others.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ClusterCounters {
    pub feature_level: u8,
    pub finished_drops: u64,
}

/// A feature that needs a feature level.
pub struct NewFeature {
    name: &'static str,
    since: FeatureLevel,
}

pub static INDEXES: NewFeature = NewFeature { name: "indexes", since: INDEXES_SINCE };
pub static INDEX_PREFIXES: NewFeature =
    NewFeature { name: "indexes with a prefix", since: INDEX_PREFIXES_SINCE };

pub static LIMITS: NewFeature = NewFeature { name: "limits", since: LIMITS_SINCE };
pub static SITES: NewFeature = NewFeature { name: "sites", since: SITES_SINCE };
pub static ISOLATION: NewFeature = NewFeature { name: "isolated tokens", since: LIMITS_SINCE };

impl NewFeature {
    /// Fails if the cluster is known to be too old.
    pub async fn require(&self, client: &Client) -> anyhow::Result<()> {
        match client.get::<ClusterCounters>("/v1/cluster").await {
            Ok(cluster) if cluster.feature_level < self.since.get() => {
                bail!(
                    "this cluster can't have {} yet. Upgrade all nodes to release {} or later, and finish the upgrade; \
                     `starling cluster status` shows how far it is. A cluster that has just started needs only `starling cluster wait`",
                    self.name,
                    self.since.release_needed().unwrap_or_default()
                )
            }
            _ => Ok(()),
        }
    }

    /// Replaces the error of a request that uses the feature, if the cluster is too old.
    pub async fn explain<T>(
        &self,
        client: &Client,
        result: anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if result.as_ref().is_err_and(|error| !error.is::<Unanswered>()) {
            self.require(client).await?;
        }
        result
    }
}
