//! `starling site rejoin`.

use anyhow::ensure;
use clap::Args;

use super::{SITES_PATH, change, list};
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::output;
use starling_api::sites::{PullView, RolledBack, SitesView};

#[derive(Args, Debug)]
pub(crate) struct RejoinArgs {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: &RejoinArgs) -> anyhow::Result<()> {
    let client = args.node.client()?;
    let mut view: SitesView = client.get(SITES_PATH).await?;
    view.sites.retain(|_, site| !site.buckets.is_empty());
    ensure!(!view.sites.is_empty(), "this cluster shares no bucket, so it has nothing to rejoin");
    if let Some(doubt) = doubt(&view).filter(|_| !args.consent.yes) {
        consent::ask(&format!("rejoin, although {doubt}")).await?;
    }
    change(client.request("POST", "/v1/cluster/rejoin")).await?;
    let waits = view.sites.keys().map(|name| format!("`starling site wait {name}`"));
    let names = list::join(view.sites.keys());
    Ok(output::write_line(&format!(
        "rejoining {names}; wait for the end with {}",
        list::join(waits)
    ))?)
}

/// The reason why a rejoin needs the operator's consent.
fn doubt(view: &SitesView) -> Option<String> {
    let pulls = || view.sites.values().flat_map(|site| &site.buckets);
    let is_at = |place| pulls().any(|(_, pull)| pull.rolled_back == Some(place));
    if !is_at(RolledBack::Here) {
        // If another site was rolled back, the node refuses and names it.
        let why = "no rollback stops this site. After a rejoin, `starling site status` shows its progress. \
                   A rejoin is needed only if this site's disks were restored and nothing has noticed it";
        return (!is_at(RolledBack::There)).then(|| why.into());
    }
    let knows_lag =
        |pull: &PullView| pull.reverse.as_ref().is_some_and(|it| it.behind_seconds.is_some());
    let is_covered = |bucket| pulls().any(|(other, pull)| other == bucket && knows_lag(pull));
    // If neither pull has finished a copy, the sharing has only just begun, and nothing was purged.
    let is_new = |pull: &PullView| {
        pull.named_there == Some(false) || (pull.behind_seconds.is_none() && pull.reverse.is_some())
    };
    let (bucket, _) = pulls().find(|(bucket, pull)| !is_new(pull) && !is_covered(*bucket))?;
    Some(format!(
        "no other site has reported how far it had pulled {bucket}, so keys that were deleted since the snapshots may \
         return. If a site is down, retry once it is back instead"
    ))
}
