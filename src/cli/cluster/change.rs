//! `starling cluster plan`, `apply` and `abort`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::repeated::{Repeated, absent, is_in_effect, is_removed, recognise};
use super::waiting::advice;
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::exit::Outcome;
use crate::output;
use crate::output::tell;
use crate::table::{Align, Table};
use starling_admin::client::{self, Client, read, send};
use starling_admin::errors::WrongUsage;
use starling_admin::words::span;
use starling_api::cluster::{
    ClusterView, NodeRole, NodeState, NodeView, PhaseView, TransitionView,
};
use starling_api::topology::{BalanceView, ChangeRequest, JoinRequest, PlanView};
use starling_types::{NodeId, Weight};

/// How often the progress of a transition is checked.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The changes to the layout. All happen in one transition.
#[derive(Args, Debug, Default)]
pub(crate) struct ChangeArgs {
    /// Add a node that was started with --join. Give its peer address too if `cluster status` does not list it as a
    /// candidate
    #[arg(long, value_name = "ID[=PEER]")]
    join: Vec<String>,
    /// Remove a node. It hands its data over to the others first
    #[arg(long, value_name = "ID")]
    leave: Vec<NodeId>,
    /// Replace a node with another one. For a node that lost its disk: ID=ID
    #[arg(long, value_name = "OLD=NEW")]
    replace: Vec<String>,
    /// This node's process will never run again: do not wait for it
    #[arg(long, value_name = "ID")]
    dead: Vec<NodeId>,
    /// Give a node another share; 0 makes it a gateway, which holds nothing
    #[arg(long, value_name = "ID=WEIGHT")]
    weight: Vec<String>,
    /// Put a node into another zone
    #[arg(long, value_name = "ID=ZONE")]
    zone: Vec<String>,
    /// Go on even if fewer than half of a partition's replicas survive
    #[arg(long)]
    accept_loss: bool,
}

/// Shows what a change would move, how even the shares would be, and which desirable properties the layout would lack.
#[derive(Args, Debug)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Changes the layout, while clients go on reading and writing. Shows the plan, and begins once
/// you agree; `starling cluster status` shows how far it is. You can repeat the command: it succeeds if the change has
/// finished or is running.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    consent: Consent,
    /// Wait until the transition has ended, and nodes have deleted the replicas that moved away
    #[arg(long)]
    wait: bool,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Returns to the old layout: nothing is lost, and what was copied is deleted.
#[derive(Args, Debug)]
pub(crate) struct AbortArgs {
    #[command(flatten)]
    node: NodeArgs,
}

impl ChangeArgs {
    /// The change, as the API takes it.
    fn request(self) -> Result<ChangeRequest, WrongUsage> {
        let join = self.join.iter().map(|text| joiner(text)).collect::<Result<_, _>>()?;
        let weight = |text: &str| {
            let number = text.parse::<f64>().map_err(|_| format!("{text} is not a number"))?;
            Weight::new(number).map_err(|error| error.to_string())
        };
        Ok(ChangeRequest {
            join,
            leave: self.leave.into_iter().collect(),
            replace: pairs("--replace", &self.replace, parse)?,
            dead: self.dead.into_iter().collect(),
            weight: pairs("--weight", &self.weight, weight)?,
            zone: pairs("--zone", &self.zone, parse)?,
            accept_loss: self.accept_loss,
            epoch: None,
        })
    }
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// `ID` or `ID=PEER`.
fn joiner(text: &str) -> Result<JoinRequest, WrongUsage> {
    let (id, peer) = text.split_once('=').map_or((text, None), |(id, peer)| (id, Some(peer)));
    let id = parse(id).map_err(|why| WrongUsage(format!("--join {text}: {why}")))?;
    Ok(JoinRequest { id, peer: peer.map(str::to_owned), zone: None, weight: None })
}

/// Parses `ID=VALUE` arguments.
fn pairs<T>(
    flag: &str,
    given: &[String],
    parse_value: impl Fn(&str) -> Result<T, String>,
) -> Result<BTreeMap<NodeId, T>, WrongUsage> {
    let pair = |text: &String| {
        let wrong = |why: String| WrongUsage(format!("{flag} {text}: {why}"));
        let (id, value) =
            text.split_once('=').ok_or_else(|| wrong("must have the form ID=VALUE".into()))?;
        Ok((parse(id).map_err(wrong)?, parse_value(value).map_err(wrong)?))
    };
    given.iter().map(pair).collect()
}

/// The part of a change that is left to do.
enum Remainder {
    /// The request to apply, and its plan.
    Apply(ChangeRequest, Value),
    /// The running transition of this cluster makes the change.
    Await(ClusterView),
    Nothing(ClusterView),
}

/// Plans a change. If the cluster refuses it, checks whether the command repeats an earlier one.
async fn remainder(client: &Client, change: &ChangeRequest) -> anyhow::Result<Remainder> {
    // Planning changes nothing, so it can be retried on another node.
    let plan = |change: &ChangeRequest| {
        send(client.request("POST", "/v1/cluster/plan").json(change).repeatable())
    };
    let response = plan(change).await?;
    let code = response.header("starling-error");
    if !matches!(code, Some("invalid-parameter" | "transition-running" | "node-alive")) {
        return Ok(Remainder::Apply(change.clone(), client::json(&response)?));
    }
    let cluster: ClusterView = client.get("/v1/cluster").await?;
    let repeated = recognise(&cluster, change).ok_or_else(|| client::problem(&response))?;
    // The layout looks the same before and after a node replaces itself. Only a call to that node tells which it is.
    for (id, _) in change.replace.iter().filter(|(old, new)| old == new) {
        if cluster.nodes.iter().any(|node| node.id == *id && node.role == NodeRole::Joining) {
            continue;
        }
        let replace = [(id.clone(), id.clone())].into();
        let alone = plan(&ChangeRequest { replace, ..ChangeRequest::default() }).await?;
        if alone.header("starling-error") != Some("node-alive") {
            client::json(&alone)?;
            return Err(client::problem(&response));
        }
    }
    for id in absent(&cluster, change) {
        tell!("the cluster has no node {id}: it has left already, unless the name is mistyped");
    }
    Ok(match repeated {
        Repeated::Finished => Remainder::Nothing(cluster),
        Repeated::Running => Remainder::Await(cluster),
        Repeated::LacksDead(dead) => {
            let rest =
                ChangeRequest { dead, accept_loss: change.accept_loss, ..ChangeRequest::default() };
            let planned = client::json(&plan(&rest).await?)?;
            tell!("this change is running already: only --dead is new");
            Remainder::Apply(rest, planned)
        }
    })
}

impl Remainder {
    fn show(&self, as_json: bool) -> anyhow::Result<()> {
        let (cluster, text) = match self {
            Self::Apply(_, plan) => return output::show(plan, as_json, render),
            Self::Await(cluster) => (cluster, "this change is running already\n"),
            Self::Nothing(cluster) => {
                (cluster, "nothing to do: the cluster has this change already\n")
            }
        };
        output::show(&json!(PlanView::empty(cluster.epoch)), as_json, |_: &PlanView| {
            text.to_owned()
        })
    }
}

pub(crate) async fn plan(args: PlanArgs) -> anyhow::Result<Outcome> {
    let change = args.change.request()?;
    remainder(&args.node.client()?, &change).await?.show(args.json)?;
    Ok(Outcome::Done)
}

pub(crate) async fn apply(args: ApplyArgs) -> anyhow::Result<Outcome> {
    let client = args.node.client()?;
    let change = args.change.request()?;
    let remainder = remainder(&client, &change).await?;
    match remainder {
        Remainder::Apply(request, plan) => {
            if !args.consent.yes {
                output::show(&plan, args.json, render)?;
                consent::ask("begin this transition").await?;
            }
            // Remember the cluster's state, so that `--wait` can compare with it.
            let before: ClusterView = client.get("/v1/cluster").await?;
            if args.wait {
                refuse_leaving_witness(&before, &change)?;
            }
            let begun = begin(&client, &before, request, &plan).await?;
            if args.consent.yes {
                output::show(&begun, args.json, render)?;
            }
            if args.wait {
                wait(&client, &before, &change, before.layout_version + 1).await?;
            }
        }
        Remainder::Await(ref before) if args.wait => {
            remainder.show(args.json)?;
            refuse_leaving_witness(before, &change)?;
            let to_layout = before.transition.as_ref().map_or(0, |running| running.to_layout);
            wait(&client, before, &change, to_layout).await?;
        }
        Remainder::Await(_) | Remainder::Nothing(_) => remainder.show(args.json)?,
    }
    Ok(Outcome::Done)
}

fn refuse_leaving_witness(cluster: &ClusterView, change: &ChangeRequest) -> Result<(), WrongUsage> {
    if is_removed(&cluster.this_node, change) {
        let why = "the node that is asked leaves the cluster, so it can't report the end of the transition; ask another one with --node";
        return Err(WrongUsage(why.into()));
    }
    Ok(())
}

/// Applies a planned request, unless the ring has changed meanwhile.
async fn begin(
    client: &Client,
    before: &ClusterView,
    mut request: ChangeRequest,
    plan: &Value,
) -> anyhow::Result<Value> {
    request.epoch = Some(read::<PlanView>(plan)?.epoch);
    let mut response = send(client.request("POST", "/v1/cluster/apply").json(&request)).await?;
    // Each new bucket or token is an epoch too, but changes no plan.
    if response.header("starling-error") == Some("epoch-changed")
        && ring_of(&client.get("/v1/cluster").await?) == ring_of(before)
    {
        request.epoch = None;
        response = send(client.request("POST", "/v1/cluster/apply").json(&request)).await?;
    }
    client::json(&response)
}

pub(crate) async fn abort(args: AbortArgs) -> anyhow::Result<Outcome> {
    args.node.client()?.post_json("/v1/cluster/abort", &json!({})).await?;
    tell!("aborted: every node keeps what it held before");
    Ok(Outcome::Done)
}

/// Changes whenever a transition begins or ends.
fn ring_of(cluster: &ClusterView) -> (u64, u64, bool) {
    (cluster.recovery, cluster.layout_version, cluster.transition.is_some())
}

/// Once no transition runs, the nodes that were declared dead and keep their places until the next one.
fn lost_nodes(cluster: &ClusterView) -> impl Iterator<Item = &NodeView> {
    cluster.nodes.iter().filter(|it| it.role == NodeRole::Leaving && it.state == NodeState::Down)
}

/// Whether no transition runs, and no node is about to leave.
fn is_quiet(cluster: &ClusterView) -> bool {
    let leaving = cluster.nodes.iter().filter(|node| node.role == NodeRole::Leaving);
    cluster.transition.is_none() && leaving.count() == lost_nodes(cluster).count()
}

/// Waits until the node that is asked knows of no transition. `to_layout` is the layout version that has the change.
async fn wait(
    client: &Client,
    before: &ClusterView,
    change: &ChangeRequest,
    to_layout: u64,
) -> anyhow::Result<()> {
    let mut shown = String::new();
    loop {
        let cluster = client.get_patiently("/v1/cluster").await;
        let cluster: ClusterView = cluster.context(unknown_progress(change))?;
        let is_settled = is_quiet(&cluster) && cluster.epoch > before.epoch;
        // A forced recovery ends any transition.
        if is_settled || cluster.recovery > before.recovery {
            // A higher layout version alone is no proof of success: this change may have been aborted, and another one
            // applied.
            let is_done = cluster.layout_version >= to_layout && is_in_effect(&cluster, change);
            let lost: Vec<&str> = lost_nodes(&cluster).map(|node| node.id.as_str()).collect();
            let lost = lost.join(", ");
            ensure!(
                is_done || lost.is_empty(),
                "the transition has ended without {lost}; see `starling cluster status`"
            );
            ensure!(is_done, "the change was aborted; see `starling cluster status`");
            if !lost.is_empty() {
                tell!(
                    "partitions are still assigned to {lost}; `starling cluster status` says what to do"
                );
            }
            return Ok(());
        }
        let mut line = progress(cluster.transition.as_ref());
        advice(&cluster).iter().for_each(|advice| line += &format!("\n{advice}"));
        if line != shown {
            tell!("{line}");
            shown = line;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// The message for when the transition's progress can no longer be read.
fn unknown_progress(change: &ChangeRequest) -> String {
    let is_anybody_leaving = change.leave.iter().chain(change.replace.keys()).next().is_some();
    let of_node = match is_anybody_leaving {
        true => " (a node's admin-token stops working once that node has left: use another token)",
        false => "",
    };
    format!(
        "the change goes on, but its progress is not known; see `starling cluster status`{of_node}"
    )
}

/// The progress of a transition, in one line.
fn progress(transition: Option<&TransitionView>) -> String {
    // Once the transition is over, a node may still leave.
    let Some(transition) = transition else { return PhaseView::Finish.to_string() };
    let TransitionView { phase, partitions_total: total, partitions_done: done, .. } = transition;
    let vnodes = match total {
        // No node has reported yet what there is to do.
        0 => String::new(),
        total => format!(": {done} of {total} vnodes"),
    };
    let waiting = match transition.waiting_for.join(", ") {
        names if names.is_empty() => String::new(),
        names => format!(", waiting for {names}"),
    };
    format!("{phase}{vnodes}{waiting}")
}

fn render(plan: &PlanView) -> String {
    let mut table = Table::new([
        ("NODE", Align::Left),
        ("VNODES IN", Align::Right),
        ("VNODES OUT", Align::Right),
        ("MIB IN", Align::Right),
        ("MIB OUT", Align::Right),
    ]);
    let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
    for moves in &plan.moves {
        table.push([
            moves.node.as_str().into(),
            moves.vnodes_in.to_string().into(),
            moves.vnodes_out.to_string().into(),
            mib(moves.bytes_in).into(),
            mib(moves.bytes_out).into(),
        ]);
    }
    let BalanceView { before, after } = plan.balance;
    let mut page = format!("planned for epoch {}\n\n{}\n", plan.epoch, table.render());
    page += &format!("largest share over ideal: {before:.3} before, {after:.3} after\n");
    page += &format!(
        "about {} at the configured rate, estimated from this node's data\n",
        span(plan.eta_seconds)
    );
    if let Some(seconds) = plan.min_rate_eta_seconds {
        page += &format!(
            "about {} if busy clients slow it to streaming.min_bytes_per_second\n",
            span(seconds)
        );
    }
    for violation in &plan.violations {
        page += &format!("note: {violation}\n");
    }
    page
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{is_in_effect, progress};
    use crate::cluster::tests::cluster;

    #[test]
    fn progress_shows_only_known_figures() {
        let running = |total: u32, waiting: &[&str]| {
            let transition = json!({
                "phase": "prepare",
                "partitions_done": 3,
                "partitions_total": total,
                "waiting_for": waiting,
            });
            progress(cluster(&[], &transition).transition.as_ref())
        };
        assert_eq!(running(0, &[]), "prepare");
        assert_eq!(running(8, &[]), "prepare: 3 of 8 vnodes");
        assert_eq!(running(8, &["a", "b"]), "prepare: 3 of 8 vnodes, waiting for a, b");
        assert_eq!(progress(None), "finish", "the transition is over, a node still leaves");
    }

    #[test]
    fn a_change_is_in_effect_when_the_cluster_matches_it() {
        let node = |id: &str, weight: f64| json!({"id": id, "weight": weight, "zone": "z"});
        let cluster = cluster(&[node("a", 1.0), node("b", 0.333)], &json!(null));
        for (change, is_so) in [
            (json!({"join": [{"id": "b"}], "leave": ["c"]}), true),
            (json!({"join": [{"id": "c"}]}), false),
            (json!({"leave": ["b"]}), false),
            (json!({"replace": {"c": "b"}}), true),
            (json!({"replace": {"a": "b"}}), false),
            (json!({"replace": {"a": "a"}}), true),
            (json!({"weight": {"b": 1.0 / 3.0}, "zone": {"a": "z"}}), true),
            (json!({"weight": {"a": 2.0}}), false),
            (json!({"zone": {"a": "y"}}), false),
        ] {
            let request = serde_json::from_value(change.clone()).expect("a change");
            assert_eq!(is_in_effect(&cluster, &request), is_so, "{change}");
        }
    }
}
