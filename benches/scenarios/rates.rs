//! Measures requests per second over 1, 16 and 64 connections, with 1 KiB values. The load generator runs on the same
//! machine as the server.

use super::load::limit::{Server, measure_limits};
use super::load::plan::{Mix, Plan, Workload, rows};
use super::load::table::Table;
use super::{load, nodes};

const AT_QUORUM: [Workload; 4] = [
    Workload { name: "PUT quorum", mix: Mix::Put, query: "" },
    Workload { name: "GET quorum", mix: Mix::Get, query: "" },
    Workload { name: "GET one", mix: Mix::Get, query: "consistency=one" },
    Workload { name: "half and half, quorum", mix: Mix::Half, query: "" },
];

const WITHOUT_PEERS: [Workload; 3] = [
    Workload { name: "PUT", mix: Mix::Put, query: "" },
    Workload { name: "GET", mix: Mix::Get, query: "" },
    Workload { name: "half and half", mix: Mix::Half, query: "" },
];

pub(super) fn of_three_nodes() -> anyhow::Result<()> {
    load::run(nodes::bench("three nodes, N=3, 1 KiB, 10,000 keys, synced", 3, &AT_QUORUM))
}

pub(super) fn of_one_node() -> anyhow::Result<()> {
    load::run(nodes::bench("one node, 1 KiB, 10,000 keys, synced", 1, &WITHOUT_PEERS))
}

/// Measures the baseline: an HTTP server that stores nothing. With the argument `serve`, only runs that server, for use
/// with other load generators.
pub(super) fn of_a_bare_hop() -> anyhow::Result<()> {
    if std::env::args().any(|argument| argument == "serve") {
        let server = Server::start()?;
        println!(
            "http://{}/v1/kv/bench/KEY takes and gives 1 KiB; end with Ctrl-C",
            server.address
        );
        return load::run(std::future::pending());
    }
    load::run(async {
        let plan = Plan::from_environment()?;
        let limits = measure_limits(&rows(&WITHOUT_PEERS, &plan), &plan).await?;
        Table::begin("axum without storage, 1 KiB", limits).end()
    })
}
