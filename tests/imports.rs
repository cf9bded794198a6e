//! Imports go one way, between crates and between the parts of a node (ARCHITECTURE.md, section 3).

use std::fs;
use std::path::{Path, PathBuf};

/// Each crate, and the crates of the server that its manifest may name.
const LAYERS: [(&str, &str); 18] = [
    ("types", ""),
    ("checkers", ""),
    ("tls", "types"),
    ("protocol", "types"),
    ("storage", "types protocol"),
    ("rocks", "types protocol storage"),
    ("peer", "types tls protocol"),
    ("api", "types protocol"),
    ("config", "types tls protocol storage peer"),
    ("telemetry", "types tls config"),
    ("node", "types protocol storage peer api config telemetry"),
    ("sim", "types protocol storage peer api config telemetry node fuzz checkers"),
    ("http", "types tls protocol api node"),
    ("fuzz", "types tls protocol peer api telemetry node http"),
    ("server", "types tls protocol storage rocks peer api config telemetry node http"),
    ("load", "types tls"),
    ("verify", "checkers"),
    ("cli", "types tls api config telemetry server load verify client"),
];

/// Dependencies that `protocol` must not have.
const IMPURE: [&str; 5] = ["tokio", "axum", "hyper", "rocksdb", "rand"];

/// Each part of a node, and the parts that it may call besides itself and `view`. Files outside all parts assemble the
/// node.
const PARTS: [(&str, &[&str]); 16] = [
    ("runtime", &["memory"]),
    ("layout", &["runtime"]),
    ("disk", &["runtime"]),
    ("replica", &["runtime", "layout", "disk", "memory"]),
    ("peers", &["runtime", "layout"]),
    ("reach", &["parts", "runtime", "layout", "replica", "peers"]),
    (
        "coordinator",
        &[
            "parts",
            "runtime",
            "layout",
            "disk",
            "replica",
            "peers",
            "reach",
            "links",
            "memory",
            "operation",
        ],
    ),
    (
        "changes",
        &[
            "parts",
            "runtime",
            "layout",
            "memory",
            "replica",
            "peers",
            "reach",
            "coordinator",
            "exact",
            "operation",
        ],
    ),
    ("exact", &["parts", "runtime", "layout", "disk", "replica", "peers", "memory", "operation"]),
    ("handoff", &["parts", "runtime", "layout", "disk", "replica", "peers", "reach"]),
    ("links", &["parts", "runtime", "layout", "operation"]),
    (
        "sites",
        &[
            "parts",
            "runtime",
            "layout",
            "peers",
            "links",
            "coordinator",
            "changes",
            "operation",
            "cluster",
            "transfer",
            "replica",
            "disk",
            "census",
        ],
    ),
    ("repair", &["parts", "runtime", "layout", "disk", "replica", "peers", "reach", "links"]),
    ("transfer", &["parts", "runtime", "layout", "disk", "replica", "peers", "reach"]),
    (
        "cluster",
        &[
            "parts",
            "runtime",
            "layout",
            "disk",
            "replica",
            "peers",
            "transfer",
            "exact",
            "operation",
        ],
    ),
    (
        "overview",
        &[
            "operation",
            "parts",
            "runtime",
            "layout",
            "disk",
            "replica",
            "peers",
            "repair",
            "transfer",
            "cluster",
            "exact",
            "quotas",
            "links",
        ],
    ),
];

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found
}

/// Returns the identifiers that follow `prefix` in a file, ignoring comments.
fn named_after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    text.lines()
        .filter(is_code)
        .flat_map(|line| line.split(prefix).skip(1))
        .map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or(""))
        .collect()
}

/// The names under `[dependencies]` in a crate's manifest.
fn dependencies(name: &str) -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../{name}/Cargo.toml"));
    let manifest = fs::read_to_string(path).expect("readable");
    let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    lines.filter_map(|line| Some(line.split_once(['.', ' '])?.0.to_owned())).collect()
}

#[test]
fn crates_use_only_those_below() {
    for (name, allowed) in LAYERS {
        let dependencies = dependencies(name);
        assert!(!dependencies.is_empty(), "{name}");
        for used in dependencies.iter().filter_map(|used| used.strip_prefix("starling-")) {
            assert!(allowed.split(' ').any(|below| below == used), "{name} uses {used}");
        }
    }
}

#[test]
fn the_protocol_uses_no_runtime_no_network_and_no_randomness() {
    let mut used = dependencies("protocol");
    used.retain(|name| IMPURE.iter().any(|impure| name.starts_with(impure)));
    assert!(used.is_empty(), "{used:?}");
}

#[test]
fn parts_of_a_node_call_only_those_below() {
    let node = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut wrong = Vec::new();
    for (part, allowed) in PARTS {
        let files = sources(&node.join(part));
        assert!(!files.is_empty(), "{part} has no files");
        // Test code is exempt.
        for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
            let text = fs::read_to_string(file).expect("readable");
            for named in named_after(&text, "crate::") {
                if ![part, "view"].contains(&named) && !allowed.contains(&named) {
                    wrong.push(format!("{}: {part} names {named:?}", file.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
