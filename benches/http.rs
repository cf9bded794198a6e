//! Runs the scenario `http` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
