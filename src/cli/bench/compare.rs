//! Compares two saved runs.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, ensure};

use crate::table::{Align, Table};
use starling_load::Report;
use starling_load::report::FORMAT;

/// Reads a file of `--save`.
///
/// # Errors
/// A file that `--save` did not write, or one of another format.
pub(super) fn read(path: &Path) -> anyhow::Result<Report> {
    let shown = path.display();
    let bytes = std::fs::read(path).with_context(|| format!("can't read {shown}"))?;
    let json: serde_json::Value = serde_json::from_slice(&bytes)
        .with_context(|| format!("{shown} was not written by starling bench --save"))?;
    let format = json["format"].as_u64();
    ensure!(
        format == Some(FORMAT.into()),
        "{shown} was not written by starling bench --save, or is from another version: its format is {}",
        format.map_or("missing".into(), |format| format.to_string())
    );
    serde_json::from_value(json).with_context(|| format!("{shown} can't be read"))
}

/// Renders the figures of both runs, and the ratio of new to old.
pub(super) fn render(old: &Report, new: &Report) -> String {
    let mut table = Table::new([
        ("", Align::Left),
        ("old", Align::Right),
        ("new", Align::Right),
        ("new / old", Align::Right),
    ]);
    for (name, figure) in FIGURES {
        let old = figure(old);
        let new = figure(new);
        let ratio = if old > 0.0 { format!("{:.3}", new / old) } else { "-".into() };
        table.push([name.into(), rounded(old).into(), rounded(new).into(), ratio.into()]);
    }
    differences(old, new) + &table.render()
}

type Figure = fn(&Report) -> f64;

const FIGURES: [(&str, Figure); 9] = [
    ("operations a second", |report| report.per_second),
    ("p50 ms", |report| report.total.latency.p50_us / 1_000.0),
    ("p90 ms", |report| report.total.latency.p90_us / 1_000.0),
    ("p99 ms", |report| report.total.latency.p99_us / 1_000.0),
    ("p99.9 ms", |report| report.total.latency.p99_9_us / 1_000.0),
    ("max ms", |report| report.total.latency.max_us / 1_000.0),
    ("failed", |report| report.failed() as f64),
    ("unsent", |report| report.unsent as f64),
    ("generator's µs an operation", |report| report.generator.cpu_us_per_operation),
];

fn rounded(figure: f64) -> String {
    if figure >= 1_000.0 || figure.fract() == 0.0 {
        format!("{figure:.0}")
    } else {
        format!("{figure:.3}")
    }
}

/// Lists the settings that differ between the runs, because they make the ratios misleading.
fn differences(old: &Report, new: &Report) -> String {
    let mut text = String::new();
    let names = old.settings.keys().chain(new.settings.keys());
    let mut names: Vec<&String> = names.collect();
    names.sort();
    names.dedup();
    let of = |report: &Report, name: &str| {
        report.settings.get(name).cloned().unwrap_or_else(|| "the default".into())
    };
    for name in names {
        let old = of(old, name);
        let new = of(new, name);
        if old != new {
            writeln!(text, "not the same: {name} was {old}, is {new}")
                .expect("writing to a String can't fail");
        }
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text
}
