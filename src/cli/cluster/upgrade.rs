//! `starling cluster upgrade`.

use anyhow::anyhow;
use clap::Args;

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output::{self, tell};
use starling_admin::client::read;
use starling_admin::errors::in_one_line;
use starling_api::cluster::{ClusterView, UpgradeView};
use starling_api::topology::Upgraded;

const UNFINISHED: &str =
    "before you go back, check with `starling cluster upgrade` that all nodes still can";

/// Shows the progress of the cluster's upgrade. It finishes automatically once all nodes run the new release and the
/// rollback window has passed (upgrade_hold, 24 hours).
#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    /// Finish the upgrade now. Afterwards no node can go back to the previous release
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: UpgradeArgs) -> anyhow::Result<Outcome> {
    let client = args.node.client()?;
    if args.finish {
        tell!("asking all nodes to finish the upgrade");
        let answer = client.post_json("/v1/cluster/upgrade", &serde_json::json!({})).await;
        let answer = answer.map_err(|error| anyhow!("{}; {UNFINISHED}", in_one_line(&error)))?;
        let Upgraded { feature_level } = read(&answer)?;
        output::write(format!("finished: the feature level is {feature_level}\n").as_bytes())?;
        return Ok(Outcome::Done);
    }
    let cluster: ClusterView = client.get("/v1/cluster").await?;
    let text = match &cluster.upgrade {
        Some(upgrade) => describe(upgrade),
        None => format!("no upgrade is open; the feature level is {}\n", cluster.feature_level),
    };
    output::write(text.as_bytes())?;
    Ok(Outcome::Done)
}

/// Describes an upgrade's progress, and whether a rollback is still possible.
pub(super) fn describe(upgrade: &UpgradeView) -> String {
    let UpgradeView { feature_level, release_needed, waiting_for, without_way_back, .. } = upgrade;
    let waits = waiting_for.as_deref().unwrap_or("the nodes to say what they support");
    let way_back = match without_way_back.as_slice() {
        [] => format!("from then on every node needs release {release_needed} or later"),
        closed => {
            let names: Vec<&str> = closed.iter().map(|id| id.as_str()).collect();
            format!("{} can't go back to an older release any more", names.join(", "))
        }
    };
    format!("upgrade to feature level {feature_level}: waits for {waits}; {way_back}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_types::NodeId;

    #[test]
    fn the_end_of_rollback_is_announced_before_and_after() {
        let mut upgrade = UpgradeView {
            feature_level: 6,
            release_needed: "0.7.0".into(),
            waiting_for: Some("release 0.7.0 or later on b".into()),
            hold_seconds: None,
            without_way_back: Vec::new(),
        };
        assert_eq!(
            describe(&upgrade),
            "upgrade to feature level 6: waits for release 0.7.0 or later on b; from then on every \
             node needs release 0.7.0 or later\n"
        );
        upgrade.without_way_back.push(NodeId::new("a").expect("valid"));
        assert!(describe(&upgrade).ends_with("a can't go back to an older release any more\n"));
    }
}
