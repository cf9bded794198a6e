//! Runs the scenario `hints` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
