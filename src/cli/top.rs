//! `starling top`.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::exit::Outcome;
use super::output::{self, tell};
use super::signals::StopSignals;
use super::table::{Align, Cell, Table};
use crate::client::NodeArgs;
use starling_api::cluster::{ClusterView, NodeRole, NodeState, NodeView};
use starling_api::top::{ManySiblingsView, RatesView, TokenRatesView, TopView};
use starling_types::printable::escape_lines;

const ASK_EVERY: Duration = Duration::from_secs(2);

/// A node that takes longer is left out.
const PATIENCE: Duration = Duration::from_secs(5);

/// Shows the busiest buckets, keys and tokens of the last minute, and keys with many siblings, over all nodes. On a terminal it
/// updates the page until Ctrl-C.
#[derive(Args, Debug)]
pub(super) struct TopArgs {
    /// How many rows each table has
    #[arg(long, value_name = "ROWS", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    limit: u8,
    /// The order of the rows. Reads and writes count together
    #[arg(long, value_enum, default_value_t = TopOrder::Requests)]
    sort: TopOrder,
    /// Show the page once, also on a terminal
    #[arg(long)]
    once: bool,
    /// Write the tables once, as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TopOrder {
    Requests,
    Bytes,
}

/// A row of buckets, keys or tokens.
trait RatesRow: Clone {
    /// The row's bucket or token name, and its key if the row is about a key.
    fn name(&self) -> (&str, Option<&str>);

    /// Reads, writes, bytes read and bytes written.
    fn rates_mut(&mut self) -> [&mut f64; 4];

    fn rates(&self) -> [f64; 4] {
        self.clone().rates_mut().map(|rate| *rate)
    }
}

impl RatesRow for RatesView {
    fn name(&self) -> (&str, Option<&str>) {
        (self.bucket.as_str(), self.key.as_deref())
    }

    fn rates_mut(&mut self) -> [&mut f64; 4] {
        [
            &mut self.reads_per_second,
            &mut self.writes_per_second,
            &mut self.read_bytes_per_second,
            &mut self.written_bytes_per_second,
        ]
    }
}

impl RatesRow for TokenRatesView {
    fn name(&self) -> (&str, Option<&str>) {
        (self.token.as_str(), None)
    }

    fn rates_mut(&mut self) -> [&mut f64; 4] {
        [
            &mut self.reads_per_second,
            &mut self.writes_per_second,
            &mut self.read_bytes_per_second,
            &mut self.written_bytes_per_second,
        ]
    }
}

/// The sums over the nodes.
struct ClusterTop {
    top: TopView,
    /// A line for each node that did not respond.
    missing: Vec<String>,
}

pub(super) async fn run(args: TopArgs) -> anyhow::Result<Outcome> {
    let ClusterTop { top, missing } = gather(&args).await?;
    if args.json || args.once || !std::io::stdout().is_terminal() {
        missing.iter().for_each(|line| tell!("{line}"));
        output::show(&serde_json::to_value(&top)?, args.json, render)?;
        return Ok(Outcome::Done);
    }
    let mut signals = StopSignals::catch()?;
    let page = |ClusterTop { top, missing }| format!("{}\n{}\n", render(&top), missing.join("\n"));
    let mut text = page(ClusterTop { top, missing });
    while output::write_styled(&output::redrawn(&escape_lines(&text)))? {
        let next = async {
            sleep(ASK_EVERY).await;
            gather(&args).await
        };
        text = tokio::select! {
            biased;
            () = signals.received() => break,
            next = next => next.map_or_else(|error| format!("Not known: {error:#}\n"), page),
        };
    }
    Ok(Outcome::Done)
}

/// Asks each node: a node counts only the requests that clients send to it.
async fn gather(args: &TopArgs) -> anyhow::Result<ClusterTop> {
    let mut cluster: ClusterView = args.node.client()?.get("/v1/cluster").await?;
    args.node.endpoints().locate(&mut cluster).await;
    let serves =
        |node: &&NodeView| node.state != NodeState::Down && node.role != NodeRole::Candidate;
    let nodes: Vec<&NodeView> = cluster.nodes.iter().filter(serves).collect();
    let ask = async |node: &NodeView| {
        let client = args.node.endpoints().client_for(&cluster, node)?;
        let response = timeout(PATIENCE, client.get::<TopView>("/v1/top")).await;
        response.map_err(|_| anyhow!("no response within {PATIENCE:?}"))?
    };
    let responses = join_all(nodes.iter().map(|node| ask(node))).await;
    let mut tops = Vec::new();
    let mut missing = Vec::new();
    for (node, response) in nodes.iter().zip(responses) {
        match response {
            Ok(top) => tops.push(top),
            Err(error) => missing.push(format!("{} is not counted: {error:#}", node.id)),
        }
    }
    if let (true, Some(first)) = (tops.is_empty(), missing.first()) {
        bail!("{first}");
    }
    Ok(ClusterTop { top: sum(&tops, args.limit.into(), args.sort), missing })
}

fn sum(tops: &[TopView], limit: usize, order: TopOrder) -> TopView {
    let mut siblings: Vec<ManySiblingsView> =
        tops.iter().flat_map(|top| top.many_siblings.clone()).collect();
    siblings.sort_by_key(|key| std::cmp::Reverse(key.siblings));
    let mut listed = std::collections::BTreeSet::new();
    siblings
        .retain(|it| listed.len() < limit && listed.insert((it.bucket.clone(), it.key.clone())));
    let mut followers = BTreeMap::new();
    for (bucket, count) in tops.iter().flat_map(|top| &top.followers) {
        *followers.entry(bucket.clone()).or_default() += count;
    }
    TopView {
        followers,
        buckets: sum_rates(tops.iter().flat_map(|top| &top.buckets), limit, order),
        keys: sum_rates(tops.iter().flat_map(|top| &top.keys), limit, order),
        tokens: sum_rates(tops.iter().flat_map(|top| &top.tokens), limit, order),
        many_siblings: siblings,
    }
}

fn sum_rates<'a, Row: RatesRow + 'a>(
    rows: impl Iterator<Item = &'a Row>,
    limit: usize,
    order: TopOrder,
) -> Vec<Row> {
    let mut sums: BTreeMap<_, Row> = BTreeMap::new();
    for row in rows {
        let add = |sum: &mut Row| {
            sum.rates_mut().into_iter().zip(row.rates()).for_each(|(sum, rate)| *sum += rate);
        };
        sums.entry(row.name()).and_modify(add).or_insert_with(|| row.clone());
    }
    let mut sums: Vec<Row> = sums.into_values().collect();
    let weight = |row: &Row| match (order, row.rates()) {
        (TopOrder::Requests, [read, written, _, _]) | (TopOrder::Bytes, [_, _, read, written]) => {
            read + written
        }
    };
    sums.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
    sums.truncate(limit);
    sums
}

fn render(top: &TopView) -> String {
    let mut text = match top.buckets.is_empty() {
        true => "No requests for keys in the last minute.\n".to_owned(),
        false => format!("{}\n{}", rates("BUCKET", &top.buckets), rates("KEY", &top.keys)),
    };
    if !top.tokens.is_empty() {
        text += &format!("\n{}", rates("TOKEN", &top.tokens));
    }
    if !top.many_siblings.is_empty() {
        let mut table =
            Table::new([("KEY WITH MANY SIBLINGS", Align::Left), ("SIBLINGS", Align::Right)]);
        for key in &top.many_siblings {
            table.push([name(&key.bucket, Some(&key.key)), key.siblings.to_string().into()]);
        }
        text += &format!("\n{}", table.render());
    }
    text
}

fn rates(heading: &'static str, rows: &[impl RatesRow]) -> String {
    let numbers =
        ["READS/S", "WRITES/S", "READ KIB/S", "WRITTEN KIB/S"].map(|name| (name, Align::Right));
    let mut table = Table::new([&[(heading, Align::Left)], &numbers[..]].concat());
    for row in rows {
        let [reads, writes, read_bytes, written_bytes] = row.rates();
        let (first, key) = row.name();
        let numbers = [reads, writes, read_bytes / 1_024.0, written_bytes / 1_024.0];
        let numbers =
            numbers.map(|rate| Cell::from(format!("{rate:.*}", if rate < 1.0 { 2 } else { 1 })));
        table.push([&[name(first, key)], &numbers[..]].concat());
    }
    table.render()
}

/// `bucket/key`, cut so that a row fits on a line. The JSON has whole keys.
fn name(bucket: &str, key: Option<&str>) -> Cell {
    const MAX_CHARS: usize = 60;
    let name = key.map_or_else(|| bucket.to_owned(), |key| format!("{bucket}/{key}"));
    match name.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]).into(),
        None => name.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_nodes_are_added_and_siblings_are_not() {
        let key = |key: &str, reads_per_second| RatesView {
            bucket: "b".into(),
            key: Some(key.into()),
            reads_per_second,
            ..RatesView::default()
        };
        let node = |own: &str, siblings| TopView {
            buckets: Vec::new(),
            tokens: Vec::new(),
            followers: BTreeMap::from([("b".into(), 2)]),
            keys: vec![key(own, 3.0), key("shared", 2.0)],
            many_siblings: vec![ManySiblingsView {
                bucket: "b".into(),
                key: "cart".into(),
                siblings,
            }],
        };
        let top = sum(&[node("x", 11), node("y", 12)], 2, TopOrder::Requests);
        assert_eq!(top.keys, [key("shared", 4.0), key("x", 3.0)]);
        assert_eq!(top.many_siblings, node("", 12).many_siblings);
        assert_eq!(top.followers["b"], 4);
    }
}
