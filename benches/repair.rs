//! Runs the scenario `repair` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
