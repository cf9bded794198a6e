//! Runs the scenario `growth` by default.

mod scenarios;

fn main() -> anyhow::Result<()> {
    scenarios::run()
}
