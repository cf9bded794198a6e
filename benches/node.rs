//! Runs the scenario `node` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
