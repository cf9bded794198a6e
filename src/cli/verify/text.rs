//! The text report: the verdict, the findings, then the figures.

use crate::table::Align::{Left, Right};
use crate::table::{Cell, Table};
use starling_verify::Report;
use starling_verify::history::{Guarantee, Item, Kind, Operation, Outcome, QueryPage};
use starling_verify::report::{Finding, Verdict};

/// Values with more characters than this are shortened. The end is kept, because a set's newest element is last.
const LONGEST_VALUE: usize = 40;

/// How many keys of an operation are shown.
const MAX_ITEMS: usize = 5;

pub(super) fn render(report: &Report) -> String {
    let mut text = format!("{}\n", report.summary);
    for finding in &report.findings {
        text += &format!("\n{}", render_finding(finding));
    }
    // `doubts` are the reasons for a "not proved" verdict. With that verdict, the summary already shows the first
    // reason.
    let doubts = report.doubts.iter().skip(usize::from(report.verdict == Verdict::NotProved));
    let doubts = doubts.map(|doubt| format!("Not proved: {doubt}.\n"));
    let remarks: String =
        doubts.chain(report.notes.iter().map(|note| format!("{note}\n"))).collect();
    if !remarks.is_empty() {
        text += &format!("\n{remarks}");
    }
    text += &format!("\n{}\n{}", workloads(report).render(), nodes(report).render());
    if !report.errors.is_empty() {
        let errors = report.errors.iter().map(|(error, count)| format!("{count} × {error}"));
        text += &format!("\nFailed requests: {}\n", errors.collect::<Vec<_>>().join(", "));
    }
    text
}

fn render_finding(finding: &Finding) -> String {
    let key = finding.key.as_ref().map_or_else(String::new, |key| format!(", key {key}"));
    let detail = finding.detail.as_ref().map_or_else(String::new, |it| format!(" ({it})"));
    let mut text = format!("{}{key}: {}{detail}\n", finding.workload, finding.anomaly.describe());
    for operation in &finding.operations {
        let [begun, ended] = [operation.begun_us, operation.ended_us].map(|us| us as f64 / 1e6);
        let site = operation.site.map(|site| format!("site {site}: ")).unwrap_or_default();
        text += &format!(
            "  {begun:7.3} to {ended:7.3} s  {site}{}{}\n",
            describe(operation),
            attempts(operation)
        );
    }
    text
}

fn describe(operation: &Operation) -> String {
    let is_delete = operation.items.iter().all(|item| item.values.is_empty());
    let name = match operation.kind {
        Kind::Write if is_delete => "delete",
        Kind::Write => "write",
        Kind::Read => "read",
        Kind::ReadAtOne if operation.guarantee.is_some() => "read",
        Kind::ReadAtOne => "read at one",
        Kind::List => "list",
        Kind::Changes => "the follower gets",
        Kind::LastList => "the last list has",
        Kind::FollowerCopy => "the follower ends with",
        Kind::Replicas => "the replicas have",
        Kind::SiteCopy => "the bucket ends with",
    };
    let items =
        operation.items.iter().take(MAX_ITEMS).map(|item| describe_item(item, operation.kind));
    let more = if operation.items.len() > MAX_ITEMS { "; …" } else { "" };
    let outcome = match (operation.kind, operation.outcome) {
        (Kind::Write, Outcome::Ok) => ": acknowledged",
        (_, Outcome::Ok) => "",
        (_, Outcome::Refused) if operation.items.iter().all(|item| !item.refused) => {
            ": refused as not unique"
        }
        (_, Outcome::Refused) => ": refused with 412",
        (_, Outcome::Failed) => ": not applied",
        (_, Outcome::Unknown) => ": outcome unknown",
    };
    let name = operation.page.as_ref().map_or(name.into(), describe_page);
    let none = if operation.items.is_empty() { "nothing" } else { "" };
    let guarantee = match operation.guarantee {
        Some(Guarantee::Session { id, at_one: true }) => format!(" at one in session {id}"),
        Some(Guarantee::Session { id, at_one: false }) => format!(" in session {id}"),
        Some(Guarantee::MaxStalenessMs(ms)) => format!(" with max_staleness={ms}ms"),
        None => String::new(),
    };
    format!("{name} {none}{}{more}{guarantee}{outcome}", items.collect::<Vec<_>>().join("; "))
}

fn describe_page(page: &QueryPage) -> String {
    let query = &page.query;
    let last = if page.is_last { ", the last," } else { "" };
    let mut text = format!("page {}{last} of {}", page.number + 1, query.index);
    text.extend(query.equal.map(|equal| format!(" at {equal}")));
    text.extend(query.start.map(|start| format!(" from {start}")));
    text.extend(query.end.map(|end| format!(" below {end}")));
    text + if query.reverse { " in reverse has" } else { " has" }
}

fn describe_item(item: &Item, kind: Kind) -> String {
    let shorten = |value: &String| match value.char_indices().rev().nth(LONGEST_VALUE) {
        Some((cut, _)) if kind != Kind::Replicas => format!("\"…{}\"", value[cut..].escape_debug()),
        _ => format!("{value:?}"),
    };
    let mut text = item.replica.as_ref().unwrap_or(&item.key).clone();
    if !item.values.is_empty() {
        text +=
            &format!(" = {}", item.values.iter().map(shorten).collect::<Vec<_>>().join(" and "));
    } else if kind != Kind::Write {
        text += " = nothing";
    }
    if !item.replaces.is_empty() {
        text += &format!(" after reading {}", item.replaces.join(" and "));
    }
    match item.if_revision {
        Some(0) => text += " if it has no value",
        Some(revision) => text += &format!(" if it has revision {revision}"),
        None => {}
    }
    if item.revision > 0 {
        text += &format!(", revision {}", item.revision);
    }
    text
}

fn attempts(operation: &Operation) -> String {
    let attempts = operation.attempts.iter().map(|attempt| match &attempt.error {
        Some(error) => format!("{} {error}", attempt.node),
        None => attempt.node.clone(),
    });
    let attempts = attempts.collect::<Vec<_>>().join(", then ");
    if attempts.is_empty() { attempts } else { format!(" ({attempts})") }
}

fn workloads(report: &Report) -> Table {
    let numbers = ["READS", "WRITES", "REFUSED", "FAILED", "UNKNOWN", "P50 MS", "P99 MS"];
    let columns =
        [("WORKLOAD", Left), ("BUCKET", Left)].into_iter().chain(numbers.map(|it| (it, Right)));
    let mut table = Table::new(columns.collect::<Vec<_>>());
    for it in &report.workloads {
        let bucket = match (it.exact, it.documents) {
            (true, _) => "exact",
            (_, true) => "documents",
            _ => "ordinary",
        };
        let names = [it.name.clone(), bucket.into()];
        let counts =
            [it.reads, it.writes, it.refused, it.failed, it.unknown].map(|it| it.to_string());
        let latencies = [it.p50_ms, it.p99_ms].map(|ms| format!("{ms:.1}"));
        table.push(
            names.into_iter().chain(counts).chain(latencies).map(Cell::from).collect::<Vec<_>>(),
        );
    }
    table
}

fn nodes(report: &Report) -> Table {
    let mut table = Table::new([
        ("NODE", Left),
        ("REQUESTS", Right),
        ("FAILED", Right),
        ("LONGEST OUTAGE: ORDINARY", Right),
        ("EXACT", Right),
    ]);
    for it in &report.nodes {
        let [ordinary, exact] =
            [it.ordinary_outage_seconds, it.exact_outage_seconds].map(|it| format!("{it:.1} s"));
        table.push(
            [it.node.clone(), it.requests.to_string(), it.failed.to_string(), ordinary, exact]
                .map(Cell::from),
        );
    }
    table
}
