//! Runs the scenario `overload` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
