//! `starling cluster status`.

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};

use super::{tasks, upgrade, verdict, waiting, watch};
use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::table::{Align, Cell, Table};
use crate::{exact_groups, output};
use starling_admin::client::{Client, read};
use starling_admin::words::span;
use starling_api::cluster::{ClusterView, NodeRole, NodeState, NodeView, RingView, TransitionView};
use starling_api::status::CopiesView;
use starling_api::verdict::Severity;
use starling_types::NodeId;
use starling_types::printable::escape_lines;

/// Shows the cluster as one of its nodes sees it.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Write the node's response as JSON. Adds advice if a transition waits for a node that is down
    #[arg(long)]
    json: bool,
    /// Show the node's background tasks, with their states and progress
    #[arg(long)]
    tasks: bool,
    /// Update until Ctrl-C. If the output is not a terminal, print a line for each change
    #[arg(long, conflicts_with = "tasks")]
    watch: bool,
    /// Exit with 0 if nobody has to act, 4 for a warning, 5 if data is at risk or requests are refused, and 1 if the
    /// node can't tell
    #[arg(long, conflicts_with_all = ["tasks", "watch"])]
    check: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: StatusArgs) -> anyhow::Result<Outcome> {
    let client = args.node.client()?;
    if args.tasks {
        return tasks::show(&client, args.json).await;
    }
    if args.watch {
        return watch::run(&client, args.json).await;
    }
    let answer = if args.json {
        let mut answer = client.get_json("/v1/cluster").await?;
        if let Ok(cluster) = read(&answer) {
            advise(&mut answer, &cluster);
        }
        output::write_json(&answer)?;
        answer
    } else {
        let page = Page::fetch(&client).await?;
        output::write_styled(&page.text)?;
        page.answer
    };
    if !args.check {
        return Ok(Outcome::Done);
    }
    let ClusterView { verdict, .. } = read(&answer)?;
    Ok(match verdict.map(|verdict| verdict.worst) {
        Some(Severity::Ok | Severity::Info) => Outcome::Done,
        Some(Severity::Warn) => Outcome::Code(4),
        Some(Severity::Bad) => Outcome::Code(5),
        Some(Severity::Unknown) => Outcome::Code(1),
        None => bail!("the node gave no verdict; use a token that is not isolated"),
    })
}

/// Adds advice if a transition waits for a node that is down.
fn advise(answer: &mut Value, cluster: &ClusterView) {
    let advice = waiting::advice(cluster);
    if !advice.is_empty() {
        answer["transition"]["advice"] = json!(advice);
    }
}

/// The rendered status of the cluster.
pub(super) struct Page {
    /// Whether data is safe, and what to do. For an isolated token, which gets no verdict: how many nodes are up.
    pub(super) sentence: String,
    /// The whole page, with colours. Users' text in it is escaped.
    pub(super) text: String,
    /// The node's response, with advice.
    pub(super) answer: Value,
}

impl Page {
    pub(super) async fn fetch(client: &Client) -> anyhow::Result<Self> {
        let mut answer = client.get_json("/v1/cluster").await?;
        let cluster: ClusterView = read(&answer)?;
        advise(&mut answer, &cluster);
        // The ring is needed only if a node is down. During a transition it would mislead, because it shows only the
        // old layout.
        let is_whole = cluster.nodes.iter().all(|node| node.state != NodeState::Down);
        let ring = if is_whole || cluster.transition.is_some() || counted(&cluster).is_some() {
            None
        } else {
            // An isolated token may not read it.
            client.get("/v1/cluster/ring").await.ok()
        };
        let colours = output::has_colours();
        let verdict_view = cluster.verdict.as_ref();
        let mut text = verdict_view
            .map_or_else(String::new, |verdict_view| verdict::describe(verdict_view, colours));
        text += &render(&cluster, ring.as_ref(), colours);
        let mut notes = cluster.upgrade.as_ref().map_or_else(String::new, upgrade::describe);
        for line in waiting::advice(&cluster) {
            notes += &format!("{line}\n");
        }
        notes += &properties(&cluster);
        notes += &exact_groups::describe_all(client).await;
        text += &escape_lines(notes);
        let summed = || summary(&cluster, ring.as_ref()).trim_end().to_owned();
        let sentence =
            verdict_view.map_or_else(summed, |verdict_view| verdict_view.sentence.clone());
        Ok(Self { sentence, text, answer })
    }

    /// The page while the node does not answer.
    pub(super) fn unknown(error: &anyhow::Error) -> Self {
        let sentence = format!("Not known: {error:#}");
        let text = escape_lines(format!("{sentence}\n"));
        Self { answer: json!({"error": sentence}), sentence, text }
    }
}

/// Renders the page. `ring` is needed if a node is down.
fn render(cluster: &ClusterView, ring: Option<&RingView>, colours: bool) -> String {
    let ClusterView {
        cluster_id, epoch, layout_version, replication_factor: n, partitions, ..
    } = cluster;
    let seen_by = &cluster.this_node;
    let head = format!(
        "cluster {cluster_id}, as {seen_by} sees it\n\
         epoch {epoch}, layout {layout_version}, {n} replicas of {partitions} partitions\n\n"
    );
    head + &nodes(cluster, colours) + "\n" + &summary(cluster, ring) + &transition(cluster)
}

/// Renders the last backup and the `declared_only` setting.
fn properties(cluster: &ClusterView) -> String {
    let backup = match &cluster.last_backup {
        Some(last) => {
            format!("last complete backup: {} ago, at {}\n", span(last.age_seconds), last.finished)
        }
        None => "last complete backup: none\n".into(),
    };
    let history = cluster.history.as_ref().map(|history| {
        format!(
            "history of {}: {} old\n",
            starling_admin::words::counted(history.buckets, "bucket", "buckets"),
            span(history.age_seconds)
        )
    });
    backup
        + &history.unwrap_or_default()
        + if cluster.declared_only { "only declared buckets take writes\n" } else { "" }
}

fn nodes(cluster: &ClusterView, colours: bool) -> String {
    let mut table = Table::new([
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("ROLE", Align::Left),
        ("ZONE", Align::Left),
        ("WEIGHT", Align::Right),
        ("VNODES", Align::Right),
        ("SHARE", Align::Right),
        ("HTTP", Align::Left),
        ("PEER", Align::Left),
        ("VERSION", Align::Left),
    ]);
    let total: usize = cluster.nodes.iter().map(|node| node.vnodes).sum();
    for node in &cluster.nodes {
        let share = node.vnodes as f64 * 100.0 / total.max(1) as f64;
        let unknown = || "-".to_owned();
        table.push([
            node.id.as_str().into(),
            Cell::coloured(node.state.to_string(), colour(node.state).filter(|_| colours)),
            node.role.to_string().into(),
            node.zone.as_str().into(),
            node.weight.to_string().into(),
            node.vnodes.to_string().into(),
            format!("{share:.1}%").into(),
            node.http.clone().unwrap_or_else(unknown).into(),
            node.peer.as_str().into(),
            node.software.clone().unwrap_or_else(unknown).into(),
        ]);
    }
    table.render()
}

fn colour(state: NodeState) -> Option<u8> {
    match state {
        NodeState::Up => Some(32),
        NodeState::Suspect => Some(33),
        NodeState::Down => Some(31),
        NodeState::Unknown => None,
    }
}

/// Counts the partitions with too few live copies for a quorum, for every `n` in use. `None` for an isolated token, or
/// if there are fewer nodes than replicas.
fn counted(cluster: &ClusterView) -> Option<usize> {
    let main = cluster.copies.as_ref().filter(|_| cluster.under_replicated == 0)?;
    let lacking = |copies: &CopiesView| -> u32 {
        copies.partitions.iter().take(usize::from(copies.wanted / 2 + 1)).sum()
    };
    let lacking = std::iter::once(main).chain(&cluster.bucket_copies).map(lacking);
    Some(lacking.sum::<u32>() as usize)
}

/// Uses the ring to count the partitions that lack a live quorum. Needed if there are fewer nodes than replicas.
/// Covers only the cluster's default `n`.
fn without_quorum(cluster: &ClusterView, ring: &RingView) -> usize {
    // A node that comes back without its data is listed a second time. That entry does not count.
    let holds = |node: &NodeView| matches!(node.role, NodeRole::Member | NodeRole::Leaving);
    let answers = |id: &&NodeId| {
        cluster.nodes.iter().any(|n| n.id == **id && holds(n) && n.state != NodeState::Down)
    };
    let lacks_quorum =
        |replicas: &[NodeId]| replicas.iter().filter(answers).count() < replicas.len() / 2 + 1;
    ring.partitions.iter().filter(|partition| lacks_quorum(&partition.replicas)).count()
}

fn summary(cluster: &ClusterView, ring: Option<&RingView>) -> String {
    let count = |state| cluster.nodes.iter().filter(|node| node.state == state).count();
    let states = [NodeState::Up, NodeState::Suspect, NodeState::Down, NodeState::Unknown];
    let states = states.map(|state| (count(state), state));
    let present = states.iter().filter(|(count, _)| *count > 0);
    let states: Vec<String> = present.map(|(count, state)| format!("{count} {state}")).collect();
    let is_whole = count(NodeState::Down) == 0;
    let lacking = counted(cluster).or_else(|| ring.map(|ring| without_quorum(cluster, ring)));
    // During a transition, writes also need the new replicas, so this count can't prove a quorum.
    let is_known = !is_whole && cluster.transition.is_none();
    let lacking = lacking.filter(|lacking| *lacking > 0 || is_known);
    let replicas = match (cluster.under_replicated, lacking) {
        (_, Some(lacking @ 1..)) => {
            format!("{lacking} partitions have too few replicas up for a quorum")
        }
        (0, Some(_)) => "every partition has a quorum of its replicas up".to_owned(),
        (0, None) if is_known => "the state of the partitions is not known".to_owned(),
        (0, None) if !is_whole => "replicas are changing places".to_owned(),
        (0, None) => "every partition has all its replicas in the layout".to_owned(),
        (under, _) => {
            format!(
                "{under} partitions have fewer replicas in the layout than they should: add nodes"
            )
        }
    };
    let nodes = if cluster.nodes.len() == 1 { "node" } else { "nodes" };
    format!("{} {nodes}: {}; {replicas}\n", cluster.nodes.len(), states.join(", "))
}

fn transition(cluster: &ClusterView) -> String {
    let Some(running) = &cluster.transition else {
        return String::new();
    };
    let TransitionView { from_layout, to_layout, phase, partitions_done: done, .. } = running;
    let eta = running.eta_seconds.map(|seconds| format!(", about {seconds} s to go"));
    let waiting = match running.waiting_for.as_slice() {
        [] => String::new(),
        waiting => format!(", waiting for {}", waiting.join(", ")),
    };
    format!(
        "layout {from_layout} becomes {to_layout} ({phase}): {done} of {} partitions moved{}{waiting}\n",
        running.partitions_total,
        eta.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn the_summary_says_whether_quorums_are_up() {
        let of = |states: [&str; 4]| {
            let nodes = states.iter().zip(["a", "b", "c", "d"]);
            let nodes = nodes.map(|(state, id)| json!({"id": id, "state": state}));
            cluster(&nodes.collect::<Vec<_>>(), &json!(null))
        };
        let partition =
            |replicas: [&str; 3]| json!({"id": 0, "start": "", "end": "", "replicas": replicas});
        let partitions = [partition(["a", "b", "c"]), partition(["b", "c", "d"])];
        let ring = json!({"layout_version": 1, "partitions": partitions});
        let ring: RingView = serde_json::from_value(ring).expect("as nodes answer");
        let verdict_view = |states| summary(&of(states), Some(&ring));
        let text = verdict_view(["up", "up", "up", "down"]);
        assert_eq!(
            text,
            "4 nodes: 3 up, 1 down; every partition has a quorum of its replicas up\n"
        );
        let text = verdict_view(["up", "up", "down", "down"]);
        assert!(text.ends_with("1 partitions have too few replicas up for a quorum\n"), "{text}");
        // Buckets with an n of their own have fewer copies to lose.
        let mut view = of(["up", "up", "up", "down"]);
        let copies =
            |wanted, partitions: &[u32]| CopiesView { wanted, partitions: partitions.into() };
        view.copies = Some(copies(3, &[0, 0, 4, 12]));
        assert!(summary(&view, None).contains("every partition has a quorum"));
        view.bucket_copies = vec![copies(2, &[0, 5, 11])];
        let text = summary(&view, None);
        assert!(text.ends_with("5 partitions have too few replicas up for a quorum\n"), "{text}");
    }
}
