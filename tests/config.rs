//! Checks that each example in `config/` loads unchanged, and has the settings that it demonstrates.

use std::path::{Path, PathBuf};

use starling_config::{LogFormat, Overrides, Settings};
use starling_types::{AuthMode, Bucket};

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config")
}

fn load(name: &str) -> Settings {
    let file = examples().join(name);
    // The examples have a placeholder secret, which would cause a warning.
    let secret = [("STARLING_CLUSTER_SECRET".into(), "a secret of this test".into())];
    let loaded = Settings::load(Some(&file), secret.into_iter(), Overrides::default());
    let loaded = loaded.unwrap_or_else(|errors| panic!("{errors}"));
    assert!(loaded.warnings.is_empty(), "{name}: {:?}", loaded.warnings);
    loaded.settings
}

#[test]
fn every_example_loads_without_a_warning() {
    let mut folders = vec![examples()];
    let mut count = 0;
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("readable") {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                folders.push(path);
            } else {
                load(path.to_str().expect("UTF-8"));
                count += 1;
            }
        }
    }
    assert_eq!(count, 5);
}

#[test]
fn the_settings_of_the_package_load_with_and_without_their_comments() {
    let file = examples().join("../deploy/systemd/starling.toml");
    let alone = load(file.to_str().expect("UTF-8"));
    assert!(alone.initial_nodes.is_empty() && alone.http.ip().is_loopback());

    // Uncomment the disabled settings, and drop the prose comments. Prose has a space after the `#`. Disabled settings
    // have none, except for indented array elements.
    let text = std::fs::read_to_string(file).expect("readable");
    let lines = text.lines().filter(|line| !line.starts_with("# ") || line.starts_with("#  {"));
    let lines: Vec<_> = lines.map(|line| line.trim_start_matches('#')).collect();
    let edited = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&edited, lines.join("\n")).expect("written");
    let in_a_cluster = load(edited.path().to_str().expect("UTF-8"));
    assert_eq!(in_a_cluster.initial_nodes.len(), 3);
    assert_eq!(in_a_cluster.initial_nodes[0].peer, in_a_cluster.advertise_peer);
    assert_eq!(in_a_cluster.auth, Some(AuthMode::Enforce));
}

#[test]
fn the_pods_share_one_file_that_names_no_node() {
    let settings = load("../deploy/kubernetes/starling.toml");
    assert!(settings.initial_nodes.is_empty() && !settings.join.is_empty() && settings.auto_join);
    assert_eq!(settings.auth, Some(AuthMode::Enforce));
}

#[test]
fn the_page_on_limits_has_the_defaults() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/limits.md");
    let page = std::fs::read_to_string(page).expect("readable").replace(',', "");
    let loaded = Settings::load(None, std::iter::empty(), Overrides::default());
    let settings = loaded.expect("valid").settings;
    let mib = |bytes: usize| format!("{} MiB", bytes >> 20);
    for (name, default) in [
        ("max_value_bytes", mib(settings.max_value_bytes)),
        ("max_in_flight_bytes", mib(settings.max_in_flight_bytes)),
        ("max_receipt_bytes", mib(settings.max_receipt_bytes)),
        ("max_siblings", settings.max_siblings.to_string()),
        ("max_connections", settings.max_connections.to_string()),
        ("max_requests", settings.max_requests.to_string()),
        ("max_watchers", settings.max_watchers.to_string()),
        ("replication_factor", settings.replication_factor.get().to_string()),
        ("partitions", settings.partitions.get().to_string()),
    ] {
        let row = page.lines().find(|row| row.ends_with(&format!("| `{name}` |")));
        assert!(row.is_some_and(|row| row.contains(&format!("| {default} "))), "{name}: {default}");
    }
}

#[test]
fn the_single_node_forms_a_cluster_of_one() {
    let settings = load("single.toml");
    assert!(settings.initial_nodes.is_empty() && settings.join.is_empty());
    // The replication factor is 3 even for one node, so that keys get three replicas once other nodes join.
    assert_eq!(settings.replication_factor.get(), 3);
}

#[test]
fn the_three_nodes_name_one_another_and_share_no_address() {
    let all = [1, 2, 3].map(|i| load(&format!("three-nodes/node-{i}.toml")));
    for (index, node) in all.iter().enumerate() {
        assert_eq!(node.initial_nodes, all[0].initial_nodes);
        assert_eq!(node.initial_nodes[index].id, node.id);
        assert_eq!(node.initial_nodes[index].peer, node.advertise_peer);
    }
    assert_ne!(all[0].data_dir, all[1].data_dir);
}

#[test]
fn production_spans_zones_and_logs_for_machines() {
    let settings = load("production.toml");
    assert_eq!(settings.advertise_http.as_str(), "db-a1.internal:7070");
    assert_eq!(settings.zone.as_str(), "zone-a");
    assert_eq!(settings.log.format, LogFormat::Json);
    assert_eq!(settings.cluster_secrets.iter().flatten().count(), 1);
    assert_eq!(settings.auth, Some(AuthMode::Enforce));
    let file = examples().join("production.toml");
    let as_it_is = Settings::load(Some(&file), std::iter::empty(), Overrides::default());
    let warnings = as_it_is.expect("it starts").warnings.concat();
    assert!(warnings.contains("`cluster.secret`: is the placeholder"), "{warnings}");
    let sessions = settings.bucket(&Bucket::new("sessions").expect("valid"));
    assert_eq!(sessions.r.to_string(), "one");
}
