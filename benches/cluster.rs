//! Runs the scenario `cluster` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
