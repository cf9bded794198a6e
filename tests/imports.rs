//! Imports go one way, between crates and between the parts of `node` and `http` (ARCHITECTURE.md, "The map").

use std::fs;
use std::path::{Path, PathBuf};

/// Each crate, and the crates of the server that its manifest may name.
const LAYERS: [(&str, &str); 21] = [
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
    ("admin", "types tls api client"),
    ("import", "types api client admin"),
    ("backup", "types tls api telemetry server client admin import"),
    ("cli", "types tls api config telemetry server load verify client admin import backup"),
];

/// Dependencies that `protocol` must not have.
const IMPURE: [&str; 5] = ["tokio", "axum", "hyper", "rocksdb", "rand"];

/// The parts of a crate, and the other parts that each may use. A part is a folder or a file. It may name only parts
/// that stand above it, so no circle can form.
type Parts = [(&'static str, &'static str)];

/// Every part of a node may use these, if they stand above it.
const NODE_BASICS: &str = "view memory runtime layout parts operation";

const NODE: &Parts = &[
    ("view", ""),
    ("memory", ""),
    ("runtime", ""),
    ("layout", ""),
    ("disk", ""),
    ("replica", "disk"),
    ("peers", ""),
    ("parts", "disk replica peers"),
    ("operation", "peers"),
    ("reach", "replica peers"),
    ("links", "disk"),
    ("health", "disk peers"),
    ("coordinator", "disk replica peers reach links"),
    ("exact", "disk replica peers"),
    ("handoff", "disk replica peers reach"),
    ("repair", "disk replica peers reach links"),
    ("transfer", "disk replica peers reach"),
    ("changes", "replica peers reach coordinator exact"),
    ("start_error", "disk exact transfer"),
    ("greeting", "disk peers start_error"),
    ("cluster", "disk replica peers exact transfer greeting"),
    ("cluster/startup", "disk replica peers transfer start_error greeting cluster"),
    ("access", "peers cluster"),
    ("sites", "disk replica peers links coordinator transfer changes start_error cluster"),
    ("buckets", "replica peers coordinator exact start_error cluster sites"),
    ("overview", "disk replica peers links exact repair transfer cluster buckets"),
    // The type in lib.rs that holds all parts above. The parts below are its methods.
    ("Node", ""),
    ("service", "Node peers buckets"),
    ("handler", "Node replica peers coordinator greeting"),
    ("start", ANY),
    ("inspect", "Node disk replica"),
    ("lone_writes", "Node replica"),
];

const HTTP: &Parts = &[("message", ""), ("request", ANY), ("routes", ANY), ("port", ANY)];

/// Allows all parts that stand above.
const ANY: &str = "*";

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

/// The modules and items of its own crate that a file names, as paths such as `cluster/register/ProposeError`. Comments
/// and the file's tests are left out.
fn named_paths(module: &str, text: &str) -> Vec<String> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let code: String = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let words = code.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    let paths = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
    let resolve = |path: &str| {
        let mut resolved: Vec<&str> = module.split('/').collect();
        for segment in path.split("::").filter(|segment| !segment.is_empty()) {
            match segment {
                "crate" => resolved.clear(),
                "super" => drop(resolved.pop()),
                name => resolved.push(name),
            }
        }
        resolved.join("/")
    };
    paths.map(resolve).collect()
}

/// The place of the innermost part that contains `path`.
fn part_of(parts: &Parts, path: &str) -> Option<usize> {
    let places = (0..parts.len()).filter(|place| Path::new(path).starts_with(parts[*place].0));
    places.max_by_key(|place| parts[*place].0.len())
}

/// Describes each file that is in no part, and each path that its part may not name.
fn broken_rules(crate_name: &str, parts: &Parts, basics: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(crate_name);
    let mut broken = Vec::new();
    for file in sources(&root) {
        let name = file.strip_prefix(&root).expect("found there").to_string_lossy();
        let module = name.trim_end_matches(".rs").trim_end_matches("/mod");
        if module == "lib" || module.split('/').any(|segment| segment == "tests") {
            continue;
        }
        let Some(own) = part_of(parts, module) else {
            broken.push(format!("{name} is in no part: move it, or give it a rule"));
            continue;
        };
        let allowed = format!("{} {basics}", parts[own].1);
        let may_use = |used: usize| {
            used == own
                || used < own && allowed.split(' ').any(|it| it == ANY || it == parts[used].0)
        };
        for path in named_paths(module, &fs::read_to_string(&file).expect("readable")) {
            if !part_of(parts, &path).is_some_and(may_use) {
                broken.push(format!("{name} may not name crate::{}", path.replace('/', "::")));
            }
        }
    }
    broken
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
fn only_the_commands_parse_arguments_and_draw_bars() {
    for name in ["admin", "import", "backup"] {
        assert!(
            !dependencies(name).iter().any(|used| used == "clap" || used == "indicatif"),
            "{name}"
        );
    }
}

#[test]
fn the_protocol_uses_no_runtime_no_network_and_no_randomness() {
    let mut used = dependencies("protocol");
    used.retain(|name| IMPURE.iter().any(|impure| name.starts_with(impure)));
    assert!(used.is_empty(), "{used:?}");
}

#[test]
fn parts_of_a_node_use_only_those_that_they_may() {
    let broken = broken_rules("node", NODE, NODE_BASICS);
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn layers_of_the_api_use_only_those_below() {
    let broken = broken_rules("http", HTTP, "");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn an_import_against_the_order_is_found() {
    let reversed: Vec<_> = HTTP.iter().rev().map(|(part, _)| (*part, ANY)).collect();
    let broken = broken_rules("http", &reversed, "");
    assert!(broken.iter().any(|it| it.starts_with("port/pipeline.rs may not name crate::routes")));
}
