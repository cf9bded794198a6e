//! Refuses a cluster whose feature level is below the oldest that this release supports.
//!
//! Such a cluster accepts most requests, but follows older rules. A restore could overwrite a client's write or lose the
//! dates of values, and a history could get wrong times.

use serde_json::Value;

use crate::client::read;
use starling_api::cluster::ClusterView;
use starling_types::FeatureLevel;

#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster has feature level {0}, and this command needs at least {oldest}; finish the cluster's upgrade with \
     release 0.6.0, or use that release's command",
    oldest = FeatureLevel::OLDEST
)]
struct LevelTooLow(u64);

/// Reads a response of `GET /v1/cluster`, and fails if the cluster's feature level is too low.
pub fn read_supported(response: &Value) -> anyhow::Result<ClusterView> {
    // Check the level first, because an old node's response may lack other fields.
    let level = response["feature_level"].as_u64().unwrap_or(0);
    anyhow::ensure!(level >= FeatureLevel::OLDEST.get().into(), LevelTooLow(level));
    read(response)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_cluster_below_the_oldest_level_is_refused_for_its_level() {
        for (response, refused) in [
            (json!({}), Some(0)),
            (json!({"feature_level": 4}), Some(4)),
            (json!({"feature_level": 5}), None),
            (json!({"feature_level": 7}), None),
        ] {
            let error = read_supported(&response).expect_err("it lacks fields");
            assert_eq!(error.downcast_ref::<LevelTooLow>().map(|low| low.0), refused, "{response}");
        }
    }
}
