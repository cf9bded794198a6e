//! `starling dev --add`: asks a running `starling dev` for more nodes, and waits until they have joined.

use std::path::Path;

use anyhow::{bail, ensure};
use rustix::io::Errno;
use rustix::process::test_kill_process;

use super::folder::Folder;
use super::plan::{NodePlan, check_ports};
use crate::client::connect;
use crate::exit::Outcome;
use crate::output;
use starling_admin::access::Access;
use starling_admin::client::read;
use starling_admin::polling::{self, NotYet, fetch};
use starling_api::cluster::{ClusterView, NodeRole};
use starling_types::shell;

pub(super) async fn run(path: &Path, count: u16) -> anyhow::Result<Outcome> {
    let (folder, founders) = Folder::visit(path)?;
    let before = folder.added_nodes();
    let plan = founders.with_added(before.saturating_add(count))?;
    let new = &plan.added()[before.into()..];
    check_ports(new)?;
    folder.add_nodes(&plan)?;
    super::show(new, &folder)?;
    let urls: Vec<String> =
        founders.nodes().iter().map(|node| format!("http://{}", node.http)).collect();
    let access = Access::with_token_file(folder.admin_token(&founders.nodes()[0]));
    let client = connect(&urls.join(","), &access)?;
    let check = async || {
        ensure!(folder.is_claimed(), "`starling dev` has ended; the nodes join when it runs again");
        check_running(new, &folder)?;
        check_joined(&read(&fetch(&client, "/v1/cluster").await?)?, new)
    };
    polling::until(&crate::terminal::progress(), None, check).await?;
    output::write_line("ready")?;
    Ok(Outcome::Done)
}

/// Fails if a new node has ended. A node without a process id has not been started yet.
fn check_running(new: &[NodePlan], folder: &Folder) -> anyhow::Result<()> {
    for node in new {
        if folder.process_id(node).is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH)) {
            bail!(
                "{node} ended before it had joined; see {}: {}\nRemove the cause, then run: starling server --config {}",
                folder.log(node).display(),
                folder.last_log_line(node).unwrap_or_default(),
                shell::quote(folder.settings(node))
            );
        }
    }
    Ok(())
}

fn check_joined(cluster: &ClusterView, new: &[NodePlan]) -> anyhow::Result<()> {
    let is_member = |new: &NodePlan| {
        cluster.nodes.iter().any(|node| node.id.as_str() == new.id && node.role == NodeRole::Member)
    };
    if cluster.transition.is_none() && new.iter().all(is_member) {
        return Ok(());
    }
    bail!(NotYet(match cluster.nodes.iter().find(|node| node.needs_start()) {
        Some(down) => format!("{} is down; start it", down.id),
        None if cluster.transition.is_some() => "the new nodes are receiving their data".into(),
        None => "the new nodes are starting".into(),
    }))
}
