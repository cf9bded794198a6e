//! `starling dev`: a cluster on one machine, for trying things out.
//!
//! Each node is a separate process, so that it can be killed. Nodes are not restarted. They exit when this process
//! exits, for whatever reason.

mod add;
mod folder;
mod plan;
mod processes;
mod sites;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use tokio::time::sleep;

use self::folder::Folder;
use self::plan::{MOST_NODES, NodePlan, Plan, check_ports};
use self::processes::{EndedProcess, Processes};
use super::exit::Outcome;
use super::output;
use super::signals::StopSignals;
use crate::client::connect;
use crate::output::tell;
use crate::site;
use starling_admin::access::Access;
use starling_admin::client::Client;
use starling_types::SiteName;
use starling_types::shell;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a running cluster looks for added nodes.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// The total timeout of a request. Each attempt gets a third.
const ASK_TIME: Duration = Duration::from_secs(6);

/// Runs a cluster on this machine until Ctrl-C or SIGTERM, each node a process of its own.
#[derive(Args, Debug)]
pub(super) struct DevArgs {
    /// How many nodes, at each site
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(MOST_NODES)))]
    nodes: u16,
    /// Run a cluster for each of these names, such as fra,nyc. They share the bucket `demo`. Each site's ports follow
    /// those of the previous site
    #[arg(long, value_name = "SITE,...", value_delimiter = ',', value_parser = site::list::parse_name)]
    sites: Vec<SiteName>,
    /// The HTTP port of node-1; node-2's is 10 higher, and so on. Each node's peer port is its HTTP
    /// port plus 1
    #[arg(long, default_value_t = 7070, value_name = "PORT")]
    base_port: u16,
    /// Where the nodes keep data, logs and process ids
    #[arg(long, value_name = "DIR", default_value = ".starling/dev")]
    data_dir: PathBuf,
    /// Begin with empty nodes: delete the nodes of an earlier run in DIR
    #[arg(long)]
    fresh: bool,
    /// Add N nodes to the cluster that another `starling dev` runs in DIR, and wait until they have their data. They join
    /// in one transition
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(conflicts_with_all = ["nodes", "sites", "base_port", "fresh"])]
    add: Option<u16>,
}

pub(super) async fn run(args: DevArgs) -> anyhow::Result<Outcome> {
    if let Some(count) = args.add {
        return add::run(&args.data_dir, count).await;
    }
    let plan = Plan::new(args.nodes, args.base_port, args.sites)?;
    // Keeps the folder locked until the nodes are gone.
    let mut folder = Folder::claim(&args.data_dir)?;
    let plan = plan.with_added(if args.fresh { 0 } else { folder.added_nodes() })?;
    // Check the ports first, so that nothing is deleted or written for a cluster that can't run.
    check_ports(plan.nodes())?;
    folder.prepare(&plan, args.fresh)?;
    let mut stop = StopSignals::catch().context("can't catch signals")?;
    let mut processes = Processes::default();
    let result = serve(&plan, &folder, &mut processes, &mut stop).await;
    processes.stop().await;
    result.map(|()| Outcome::Done)
}

/// Starts the nodes and watches them until a signal asks to stop.
async fn serve(
    plan: &Plan,
    folder: &Folder,
    processes: &mut Processes,
    stop: &mut StopSignals,
) -> anyhow::Result<()> {
    start(plan.nodes(), folder, processes)?;
    tokio::select! {
        biased;
        () = stop.received() => return Ok(()),
        ended = processes.any_ended() => bail!(ended_too_early(&ended, folder)),
        ready = all_ready(plan, folder) => ready?,
    }
    output::write_line("ready")?;
    let mut added = plan.added().len();
    loop {
        tokio::select! {
            biased;
            () = stop.received() => return Ok(()),
            ended = processes.any_ended() => report(&ended, folder),
            () = sleep(WATCH_INTERVAL) => {
                let grown = plan.with_added(folder.added_nodes())?;
                let new = grown.added().get(added..).unwrap_or_default();
                start(new, folder, processes)?;
                added += new.len();
            }
        }
    }
}

fn start(nodes: &[NodePlan], folder: &Folder, processes: &mut Processes) -> anyhow::Result<()> {
    nodes.iter().try_for_each(|node| processes.start(node, folder))?;
    show(nodes, folder)
}

fn show(nodes: &[NodePlan], folder: &Folder) -> anyhow::Result<()> {
    Ok(nodes.iter().try_for_each(|node| {
        output::write_line(&format!(
            "{node}  http://{}  log {}",
            node.http,
            folder.log(node).display()
        ))
    })?)
}

async fn all_ready(plan: &Plan, folder: &Folder) -> anyhow::Result<()> {
    for node in plan.nodes() {
        let client = connect(&node.http.to_string(), &Access::default())?;
        while !is_ready(&client).await {
            sleep(POLL_INTERVAL).await;
        }
    }
    sites::connect(plan, folder).await
}

async fn is_ready(client: &Client) -> bool {
    client.request("GET", "/readyz").timeout(ASK_TIME).await.is_ok()
}

fn ended_too_early(ended: &EndedProcess, folder: &Folder) -> String {
    let log = folder.log(&ended.node);
    let last_words = folder.last_log_line(&ended.node).unwrap_or_default();
    let EndedProcess { node, status } = ended;
    format!("{node} ended before it was ready ({status}); see {}: {last_words}", log.display())
}

fn report(ended: &EndedProcess, folder: &Folder) {
    let settings = folder.settings(&ended.node);
    tell!(
        "starling: {} has ended ({}); start it again with: starling server --config {}",
        ended.node,
        ended.status,
        shell::quote(settings)
    );
}
