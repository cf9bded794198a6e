//! The targets of log lines.
//!
//! A target is a module path. Users know the public path, such as `starling::peer::http`, but `tracing` uses the crate
//! path, such as `starling_peer::http`. So filters are translated to crate paths, and log lines back to public paths.

/// The name of each crate that a node runs, and its public path.
const CRATES: [(&str, &str); 14] = [
    ("starling_api", "starling::api"),
    ("starling_cli", "starling::cli"),
    ("starling_config", "starling::config"),
    ("starling_http", "starling::http"),
    ("starling_load", "starling::load"),
    ("starling_node", "starling::node"),
    ("starling_peer", "starling::peer"),
    ("starling_protocol", "starling::protocol"),
    ("starling_rocks", "starling::storage::rocks"),
    ("starling_server", "starling::server"),
    ("starling_storage", "starling::storage"),
    ("starling_telemetry", "starling::telemetry"),
    ("starling_tls", "starling::tls"),
    ("starling_types", "starling::types"),
];

/// Returns the public path of a target; `None` if the target needs no translation.
pub(crate) fn public_target(target: &str) -> Option<String> {
    let (name, _) = target.split_once("::").unwrap_or((target, ""));
    let (_, public) = CRATES.iter().find(|(known, _)| *known == name)?;
    Some(format!("{public}{}", &target[name.len()..]))
}

/// Adds directives for the crates to a filter that names public paths.
pub(crate) fn filter_for_crates(filter: &str) -> String {
    let split = |directive| {
        let directive: &str = directive;
        directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()))
    };
    let mut directives: Vec<(&str, &str)> = filter.split(',').map(split).collect();
    // A bare `starling` needs no translation: it is a prefix of all crate names.
    directives.retain(|(target, _)| target.starts_with("starling::"));
    // Two targets can translate to the same crate path, and then the later directive wins. Sort by length, so that the
    // more specific target comes later.
    directives.sort_by_key(|(target, _)| target.len());
    let mut translated = filter.to_owned();
    for (target, rest) in directives {
        for (name, public) in CRATES {
            // A target matches every path that begins with it.
            let inside =
                if public.starts_with(target) { Some("") } else { target.strip_prefix(public) };
            if let Some(inside) = inside {
                translated.push_str(&format!(",{name}{inside}{rest}"));
            }
        }
    }
    translated
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn every_crate_that_a_node_runs_has_a_public_path() {
        let folders = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).expect("readable");
        let crates = folders.flatten().filter(|folder| folder.path().join("Cargo.toml").exists());
        let mut names: Vec<String> =
            crates.map(|folder| format!("starling_{}", folder.file_name().display())).collect();
        let tools = ["admin", "backup", "checkers", "fuzz", "import", "sim", "verify"];
        names.retain(|name| !tools.contains(&&name["starling_".len()..]));
        names.sort();
        assert_eq!(names, CRATES.map(|(name, _)| name));
    }
}
