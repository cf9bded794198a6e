//! The benchmarks that start whole clusters, as one program with named scenarios.
//!
//! `cargo bench --bench cluster -- --scenario=NAME` runs any of them. The other targets that use this module are the same
//! program with another default.

mod growth;
mod hints;
mod join;
mod load;
mod nodes;
mod overload;
mod paced;
mod rates;
mod repair;
mod ring_change;
mod stored;
mod table;
mod together;

use anyhow::Context as _;

type Scenario = fn() -> anyhow::Result<()>;

const SCENARIOS: [(&str, Scenario); 10] = [
    ("cluster", rates::of_three_nodes),
    ("node", rates::of_one_node),
    ("http", rates::of_a_bare_hop),
    ("table", table::main),
    ("relay", table::relay::main),
    ("growth", growth::main),
    ("overload", overload::main),
    ("join", join::main),
    ("hints", hints::main),
    ("repair", repair::main),
];

/// Runs the scenario that the arguments name, or the one with the name of the target.
pub(crate) fn run() -> anyhow::Result<()> {
    let named = std::env::args().find_map(|it| it.strip_prefix("--scenario=").map(String::from));
    let name = named.as_deref().unwrap_or(env!("CARGO_CRATE_NAME"));
    let (_, scenario) = SCENARIOS.iter().find(|(it, _)| *it == name).with_context(|| {
        format!(
            "there is no scenario {name}; choose one of {}",
            SCENARIOS.map(|it| it.0).join(", ")
        )
    })?;
    scenario()
}

/// Prints a line of results.
fn show(what: &str, figure: impl std::fmt::Display) {
    println!("{what:<62} {figure}");
}

/// Reads a number from an environment variable.
fn number_or(variable: &str, default: u64) -> anyhow::Result<u64> {
    let Ok(text) = std::env::var(variable) else { return Ok(default) };
    text.parse().with_context(|| format!("{variable} is not a number: {text}"))
}
