//! Runs the scenario `topology` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
