use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use super::environment::{KEYS, variable_of};
use super::{
    INVITED_FILE, Loaded, LogFormat, Origin, Overrides, Problem, Settings, SettingsErrors,
};
use starling_protocol::causality::Resolve;
use starling_types::{AuthMode, Bucket, Level};

fn load(toml: &str) -> Result<Loaded, SettingsErrors> {
    load_all(toml, &[], Overrides::default())
}

fn load_all(
    toml: &str,
    variables: &[(&str, &str)],
    flags: Overrides,
) -> Result<Loaded, SettingsErrors> {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("starling.toml");
    std::fs::write(&file, toml).expect("written");
    let environment = variables.iter().map(|(name, value)| (name.into(), value.into()));
    Settings::load(Some(&file), environment, flags)
}

fn settings(toml: &str) -> Settings {
    load(toml).unwrap_or_else(|errors| panic!("{errors}")).settings
}

/// The lines of the errors, without their origin.
fn wrong(toml: &str) -> Vec<String> {
    let errors = load(toml).expect_err("wrong settings");
    errors.iter().map(|error| format!("`{}`: {}", error.key, error.problem)).collect()
}

#[track_caller]
fn assert_only_error(toml: &str, key: &str, part: &str) {
    let errors = wrong(toml);
    let [error] = errors.as_slice() else { panic!("not one error: {errors:#?}") };
    assert!(error.starts_with(&format!("`{key}`: ")), "{error}");
    assert!(error.contains(part), "{error}");
}

#[test]
fn expected_nodes_requires_join() {
    assert_only_error("expected_nodes = 3", "expected_nodes", "needs `join`");
    assert_eq!(settings("expected_nodes = 3\njoin = [\"db:7071\"]").expected_nodes, Some(3));
}

#[test]
fn without_any_source_the_defaults_hold() {
    let none = std::iter::empty::<(OsString, OsString)>();
    let loaded = Settings::load(None, none, Overrides::default()).expect("valid");
    let settings = loaded.settings;
    assert_eq!(settings.id.as_str(), "node-1");
    assert_eq!(settings.http.to_string(), "127.0.0.1:7070");
    assert_eq!(settings.advertise_peer.as_str(), "127.0.0.1:7071");
    assert_eq!(settings.partitions.get(), 1_024);
    assert_eq!(settings.max_value_bytes, 8 << 20);
    assert_eq!(settings.membership.suspicion, Duration::from_millis(2_500));
    assert_eq!(settings.log.format, LogFormat::Text);
    assert!(loaded.warnings.is_empty());
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let toml = "id = 'file'\nzone = 'file'\ndata_dir = 'file'\n[storage]\nmin_free_bytes = 1";
    let variables = [
        ("STARLING_ZONE", "variable"),
        ("STARLING_ID", "variable"),
        ("STARLING_STORAGE_MIN_FREE_BYTES", "2MiB"),
    ];
    let flags = Overrides { id: Some("flag".into()), ..Overrides::default() };

    let settings = load_all(toml, &variables, flags).expect("valid").settings;

    assert_eq!(settings.id.as_str(), "flag");
    assert_eq!(settings.zone.as_str(), "variable");
    assert_eq!(settings.data_dir, Path::new("file"));
    assert_eq!(settings.storage.min_free_bytes, 2 << 20);
}

#[test]
fn all_errors_are_reported_with_line_key_and_expected_value() {
    let toml = "id = '-x'\nhtpp = '127.0.0.1:1'\npartitions = 100\n[storage]\nmin_free = 3\n\
                [membership]\nsuspicion = 5\n";
    let variables = [("STARLING_DURABILITY", "fast")];
    let flags = Overrides { peer: Some("here".into()), ..Overrides::default() };

    let text = load_all(toml, &variables, flags).expect_err("wrong").to_string();

    for part in [
        "7 settings are wrong:",
        "starling.toml:1: `id`: \"-x\" is wrong; must be a text of 1 to 128",
        "starling.toml:2: `htpp`: there is no such setting; did you mean `http`?",
        "starling.toml:3: `partitions`: 100 is wrong; must be a power of two from 64 to 65536",
        "starling.toml:7: `membership.suspicion`: 5 is wrong; must be a text with a unit",
        "environment variable STARLING_DURABILITY: `durability`: \"fast\" is wrong; must be",
        "flag --peer: `peer`: \"here\" is wrong; must be",
    ] {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
    assert!(text.contains("`storage.min_free`: there is no such setting"), "{text}");
}

#[test]
fn broken_toml_is_reported_with_its_line_and_nothing_else() {
    let errors = load("id = 'a'\nzone = \nhttp = 3\n").expect_err("broken");
    let errors: Vec<_> = errors.iter().collect();
    assert!(matches!(&errors[0].origin, Origin::File(_, 2)), "{errors:?}");
    assert!(errors.iter().all(|e| matches!(e.problem, Problem::Syntax(_))), "{errors:?}");
}

#[test]
fn a_missing_file_is_an_error_that_names_it() {
    let none = std::iter::empty::<(OsString, OsString)>();
    let path = Path::new("/nowhere/starling.toml");
    let errors = Settings::load(Some(path), none, Overrides::default()).expect_err("missing");
    assert!(errors.to_string().contains("/nowhere/starling.toml"), "{errors}");
    assert!(errors.to_string().contains("can't be read"), "{errors}");
}

#[test]
fn other_encodings_are_reported_and_a_byte_order_mark_is_ignored() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("starling.toml");
    let load = |bytes: &[u8]| {
        std::fs::write(&path, bytes).expect("written");
        let none = std::iter::empty::<(OsString, OsString)>();
        Settings::load(Some(&path), none, Overrides::default())
    };
    let text = "id = 'a'\n";
    let utf16 =
        |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let little = utf16(u16::to_le_bytes);
    let big = utf16(u16::to_be_bytes);
    for bytes in
        [&little, &big, &[b"\xff\xfe", &little[..]].concat(), &[b"\xfe\xff", &big[..]].concat()]
    {
        let error = load(bytes).expect_err("no UTF-8").to_string();
        assert!(error.ends_with("starling.toml: is text in UTF-16; save it as UTF-8"), "{error}");
    }
    let error = load(b"zone = '\xe9'\n").expect_err("Latin-1").to_string();
    assert!(error.ends_with("is not text in UTF-8; save it as UTF-8"), "{error}");
    let marked = load(b"\xef\xbb\xbfid = 'marked'\n").expect("a mark is no part of the text");
    assert_eq!(marked.settings.id.as_str(), "marked");
    let folder = Settings::load(
        Some(folder.path()),
        std::iter::empty::<(OsString, OsString)>(),
        Overrides::default(),
    );
    let error = folder.expect_err("a folder").to_string();
    assert!(error.ends_with("name a file, not a folder"), "{error}");
}

#[test]
fn each_key_of_the_environment_is_a_setting() {
    for key in KEYS {
        let variables = [(variable_of(key), "\u{1}".to_owned())];
        let pairs = variables.iter().map(|(n, v)| (n.into(), v.into()));
        let told = match Settings::load(None, pairs, Overrides::default()) {
            Ok(loaded) => loaded.warnings,
            Err(errors) => errors.iter().map(ToString::to_string).collect(),
        };
        let unknown = told.iter().any(|text| text.contains("no such setting"));
        assert!(!unknown, "{key}: {told:?}");
    }
}

#[test]
fn a_misspelt_variable_is_an_error() {
    let error_of = |name, value| {
        let loaded = load_all("", &[(name, value)], Overrides::default());
        loaded.expect_err(name).to_string()
    };
    let error = error_of("STARLING_HTPP", "x");
    assert!(error.contains("STARLING_HTPP: there is no such setting"), "{error}");
    assert!(error.contains("did you mean `STARLING_HTTP`?"), "{error}");
    assert!(error_of("STARLING_AUTH_MODE", "enforce").contains("`STARLING_AUTH`?"));
    assert!(error_of("STARLING_SECRET", "x").contains("`STARLING_CLUSTER_SECRET`?"));
    for name in ["STARLING_PORT", "STARLING_HTTP_PORT"] {
        assert!(error_of(name, "7070").contains(name));
    }
}

#[test]
fn the_variables_of_commands_and_of_kubernetes_services_are_ignored() {
    let variables = [
        ("HOME", "/root"),
        ("STARLING_NODE", "http://x"),
        ("STARLING_BINARY", "/bin/starling"),
        ("STARLING_SERVICE_HOST", "10.0.0.1"),
        ("STARLING_SERVICE_PORT", "7070"),
        ("STARLING_SERVICE_PORT_HTTP", "7070"),
        ("STARLING_PORT", "tcp://10.0.0.1:7070"),
        ("STARLING_PORT_7070_TCP", "tcp://10.0.0.1:7070"),
        ("STARLING_PORT_7070_TCP_ADDR", "10.0.0.1"),
        ("STARLING_PEERS_PORT", "tcp://10.0.0.2:7071"),
        ("STARLING_PEERS_PORT_7071_TCP_PROTO", "tcp"),
    ];
    let loaded = load_all("", &variables, Overrides::default()).expect("valid");
    assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
}

#[test]
fn a_setting_in_the_wrong_section_is_pointed_to_the_right_one() {
    assert_only_error("min_free_bytes = 3", "min_free_bytes", "`storage.min_free_bytes`");
    assert_only_error("zzzzzz = 3", "zzzzzz", "remove it");
    assert_only_error("storage = 3", "storage", "must be a table");
}

#[test]
fn a_dotted_name_below_its_own_table_is_pointed_to_the_short_name() {
    assert_only_error("[tls]\ntls.plain = true", "tls.tls", "write `tls.plain` as `plain`");
}

#[test]
fn durations_take_fractions_and_several_units() {
    for (text, ms) in [("1.5s", 1_500), ("30m0s", 1_800_000), ("1h30m", 5_400_000), ("05 s", 5_000)]
    {
        let got = settings(&format!("body_timeout = '{text}'"));
        assert_eq!(got.body_timeout, Duration::from_millis(ms), "{text}");
    }
}

#[test]
fn sizes_and_durations_take_units() {
    let got = settings(
        "max_value_bytes = '64KiB'\nheader_timeout = '500ms'\nbody_timeout = '2m'\n\
         storage = { min_free_bytes = 0, memtable_bytes = '8 MiB' }",
    );
    assert_eq!(got.max_value_bytes, 64 << 10);
    assert_eq!(got.header_timeout, Duration::from_millis(500));
    assert_eq!(got.body_timeout, Duration::from_secs(120));
    assert_eq!((got.storage.min_free_bytes, got.storage.memtable_bytes), (0, 8 << 20));
    for bad in ["0s", "10", "-1s", "1 5s", "0m0s", "s", "99999999999999999999s", "9999999999h"] {
        assert_only_error(&format!("body_timeout = '{bad}'"), "body_timeout", "must be");
    }
    assert_only_error("idle_timeout = '10s'", "idle_timeout", "at least 75 s");
    for bad in ["'8 M'", "-1", "1.5", "'99999999TiB'", "'x'"] {
        assert_only_error(&format!("storage.min_free_bytes = {bad}"), "storage.min_free_bytes", "");
    }
}

#[test]
fn the_largest_value_must_fit_the_in_flight_budget() {
    assert_eq!(settings("").max_in_flight_bytes, 512 << 20);
    settings("max_value_bytes = '256MiB'");
    settings("max_value_bytes = '1MiB'\nmax_in_flight_bytes = '2MiB'");
    assert_only_error(
        "max_value_bytes = '1MiB'\nmax_in_flight_bytes = 2097151",
        "max_in_flight_bytes",
        "at least 2097152 bytes",
    );
}

#[test]
fn buckets_inherit_from_the_default_bucket() {
    let got = settings(
        "[default_bucket]\nw = 'all'\n[buckets.sessions]\nresolve = 'lww'\nr = 1\n\
         [buckets.\"a.b\"]\nsloppy = true\n",
    );
    let sessions = got.bucket(&Bucket::new("sessions").expect("valid"));
    assert_eq!((sessions.w, sessions.resolve), (Level::All, Resolve::Lww));
    assert_eq!(sessions.r.to_string(), "1");
    assert!(got.bucket(&Bucket::new("a.b").expect("valid")).sloppy);
    assert_eq!(got.bucket(&Bucket::new("other").expect("valid")).w, Level::All);
}

#[test]
fn levels_that_no_replica_set_can_reach_are_wrong() {
    assert_only_error("[buckets.b]\nr = 4", "buckets.b.r", "n is 3");
    assert_only_error("default_bucket.r = 'any'", "default_bucket.r", "writes only");
    assert_only_error("replication_factor = 1\n[buckets.b]\nw = 'two'", "buckets.b.w", "n is 1");
    assert_only_error("[buckets.-b]\nw = 'two'", "buckets.-b", "a bucket is 1 to 128");
    assert_only_error("[buckets.b]\nw = 'most'", "buckets.b.w", "must be one, two");
    assert_only_error("[buckets.b]\nn = 2", "buckets.b.n", "no such setting");
}

const NODES: &str = "initial_nodes = [{ id = 'node-1', peer = '127.0.0.1:7071' }, \
                     { id = 'b', peer = '127.0.0.1:7081', zone = 'z', weight = 2 }]\n";

#[test]
fn the_founding_list_names_this_node_once() {
    assert_eq!(settings(NODES).initial_nodes.len(), 2);
    assert_only_error(&format!("{NODES}id = 'c'"), "initial_nodes", "must list this node");
    let twice = NODES.replace("'b'", "'node-1'");
    assert_only_error(&twice, "initial_nodes", "the id node-1 twice");
    let same = NODES.replace("7081", "7071");
    assert_only_error(&same, "initial_nodes", "the address 127.0.0.1:7071 twice");
    assert_only_error(&format!("{NODES}join = ['x:1']"), "join", "keep one of them");
    let no_peer = "initial_nodes = [{ id = 'node-1' }]";
    assert_only_error(no_peer, "initial_nodes[0].peer", "is missing");
}

#[test]
fn the_founding_list_and_the_nodes_own_settings_agree() {
    let b = settings(&format!("{NODES}id = 'b'\nhttp = '127.0.0.1:7080'\npeer = '127.0.0.1:7081'"));
    assert_eq!(b.zone.as_str(), "z");
    assert_eq!(b.advertise_peer.as_str(), "127.0.0.1:7081");
    assert_only_error(&format!("{NODES}zone = 'y'"), "zone", "they must agree");
    assert_only_error(&format!("{NODES}weight = 3"), "weight", "they must agree");
    assert_only_error(&format!("{NODES}peer = '127.0.0.1:9'"), "peer", "make them agree");
    let named = NODES.replace("127.0.0.1:7071", "host-1:7071");
    assert_eq!(settings(&named).advertise_peer.as_str(), "host-1:7071");
    let other = format!("{named}advertise_peer = 'host-2:7071'");
    assert_only_error(&other, "advertise_peer", "they must agree");
}

#[test]
fn founding_nodes_may_come_from_the_environment() {
    let variables = [("STARLING_INITIAL_NODES", "node-1=127.0.0.1:7071, b=host:7071")];
    let loaded = load_all("", &variables, Overrides::default()).expect("valid");
    assert_eq!(loaded.settings.initial_nodes[1].peer.as_str(), "host:7071");
    assert!(loaded.warnings.iter().any(|w| w.contains("fewer than replication_factor")));
}

#[test]
fn addresses_must_be_distinct_and_reachable() {
    assert_only_error("http = '127.0.0.1:7071'", "peer", "ports of their own");
    assert_only_error("http = '127.0.0.1:0'", "http", "name a port");
    let everywhere = "http = '0.0.0.0:7070'\npeer = '0.0.0.0:7071'\n";
    assert_eq!(wrong(everywhere).len(), 2);
    assert!(wrong(everywhere)[0].contains("set advertise_http"), "{:?}", wrong(everywhere));
    let told = format!("{everywhere}advertise_http = 'a:1'\nadvertise_peer = 'a:2'");
    assert_eq!(settings(&told).advertise_peer.as_str(), "a:2");
}

#[test]
fn suspicious_settings_cause_warnings() {
    let warns = |toml: &str, of: &str| {
        let loaded = load_all(toml, &[], Overrides::default()).expect("allowed");
        loaded.warnings.iter().any(|warning| warning.contains(of))
    };
    let elsewhere = "reachable only from this machine";
    let others = "[[initial_nodes]]\nid = 'b'\npeer = 'db-b:7071'\n";
    let named = |own: &str| format!("[[initial_nodes]]\nid = 'node-1'\npeer = '{own}'\n{others}");
    assert!(warns(&named("db-a:7071"), elsewhere));
    assert!(!warns(&named("localhost:7071"), elsewhere) && !warns("", elsewhere));
    let reached = format!("peer = '0.0.0.0:7071'\n{}", named("db-a:7071"));
    assert!(!warns(&reached, elsewhere));
    assert!(warns("auto_join = true", "auto_join does nothing"));
    assert!(!warns(
        &format!("auto_join = true\n{}", named("localhost:7071")),
        "auto_join does nothing"
    ));
    assert!(warns("cluster.secret = 'a new secret of 16,an old secret of 16'", "as a list"));
    assert!(!warns("cluster.secret = ['a new secret, of 16', 'an old secret of 16']", "as a list"));
}

#[test]
fn probes_fit_into_their_period() {
    let toml = "membership.probe_timeout = '1s'";
    assert_only_error(toml, "membership.probe_timeout", "shorter than membership.probe_period");
    assert_only_error("membership.suspicion = '100ms'", "membership.suspicion", "at least");
}

#[test]
fn a_secret_is_shown_nowhere() {
    let good = settings("cluster.secret = 'correct horse battery'");
    assert!(!format!("{good:?}").contains("horse"));
    let error = wrong("cluster.secret = 'horse'").concat();
    assert!(error.contains("16 bytes or more") && !error.contains("horse"), "{error}");
}

#[test]
fn a_secret_can_be_replaced_step_by_step() {
    let secrets = |toml: &str| settings(toml).cluster_secrets;
    let old = "an old secret of 16";
    let new = "a new secret of 16 ";
    assert!(secrets("").is_empty());
    assert_eq!(secrets(&format!("cluster.secret = '{old}'")).len(), 1);
    let both = secrets(&format!("cluster.secret = ['{new}', '{old}', '']"));
    let texts: Vec<_> = both.iter().map(|it| it.as_ref().map(|it| it.as_bytes())).collect();
    assert_eq!(texts, [Some(new.as_bytes()), Some(old.as_bytes()), None]);
    let error = wrong(&format!("cluster.secret = ['{old}', 'horse']")).concat();
    assert!(error.contains("secret[1]") && !error.contains("horse"), "{error}");
    assert_eq!(secrets("cluster.secret = ''"), [None]);
}

#[test]
fn a_variable_takes_a_list_of_secrets_but_not_without_quotes() {
    let load = |text| load_all("", &[("STARLING_CLUSTER_SECRET", text)], Overrides::default());
    let listed = load(r#"["", "a new secret, of 16"]"#).expect("valid").settings;
    assert_eq!(listed.cluster_secrets[0], None);
    assert!(listed.provable_secrets().eq([&b"a new secret, of 16"[..]]));
    let error = load("[, a-horse-of-16-bytes]").expect_err("no quotes").to_string();
    assert!(error.contains("each in quotes") && !error.contains("horse"), "{error}");
}

#[test]
fn beyond_loopback_auth_has_no_default() {
    assert!(settings("").check_own_auth().is_ok());
    for open in ["http = '192.0.2.1:7070'", "peer = '192.0.2.1:7071'"] {
        let error = settings(open).check_own_auth().expect_err(open).to_string();
        let [safe, unsafe_] = ["--auth enforce", "`off`"].map(|way| error.find(way).expect(way));
        assert!(safe < unsafe_, "{error}");
        assert!(settings(&format!("{open}\nauth = 'off'")).check_own_auth().is_ok());
    }
}

#[test]
fn an_empty_node_that_enforces_tokens_needs_credentials_unless_it_is_alone() {
    let check =
        |toml: &str| settings(&format!("auth = 'enforce'\n{toml}")).check_first_credentials();
    assert!(check("").is_ok());
    assert!(check("join = ['a:1']\ncluster.secret = ['', 'a secret of its own']").is_ok());
    for none in ["[]", "''", "['']", "'replace-me: 16 bytes or more'"] {
        let error = check(&format!("join = ['a:1']\ncluster.secret = {none}")).expect_err(none);
        assert!(error.to_string().contains("STARLING_CLUSTER_SECRET"), "{error}");
    }
}

#[test]
fn allowed_hosts_are_plain_names() {
    let variables = [("STARLING_ALLOWED_HOSTS", "DB.example.com, starling.prod")];
    let loaded = load_all("", &variables, Overrides::default()).expect("valid");
    assert_eq!(loaded.settings.allowed_hosts, ["db.example.com", "starling.prod"]);
    for name in ["db.example.com:7070", "db.example.com:80", "http://db", "*.example.com"] {
        let error = wrong(&format!("allowed_hosts = ['{name}']")).concat();
        assert!(error.contains("without a scheme, a port"), "{error}");
    }
}

#[test]
fn the_placeholder_secret_is_reported() {
    for toml in ["'replace-me: 16 bytes or more'", "['', 'replace-me: 16 bytes or more']"] {
        let placeholder = settings(&format!("cluster.secret = {toml}")).placeholder();
        assert!(placeholder.is_some_and(|text| text.contains("/dev/urandom")), "{placeholder:?}");
    }
    assert_eq!(settings("cluster.secret = 'a secret of its own'").placeholder(), None);
}

#[test]
fn auth_is_unset_unless_it_is_written_out() {
    assert_eq!(settings("").auth, None);
    assert_eq!(settings("auth = 'enforce'").auth, Some(AuthMode::Enforce));
    let loaded = load_all("", &[("STARLING_AUTH", "warn")], Overrides::default());
    assert_eq!(loaded.expect("valid").settings.auth, Some(AuthMode::Warn));
    assert_only_error("auth = 'on'", "auth", "\"enforce\"");
}

#[test]
fn cors_origins_are_parsed() {
    let origins = |settings: &Settings| -> Vec<String> {
        settings.cors_origins.iter().map(ToString::to_string).collect()
    };
    assert_eq!(origins(&settings("")), Vec::<String>::new());
    let got = settings("cors.origins = ['https://Shop.example/', 'http://localhost:3000']");
    assert_eq!(origins(&got), ["https://shop.example", "http://localhost:3000"]);
    let variables = [("STARLING_CORS_ORIGINS", "https://a.example, https://b.example")];
    let loaded = load_all("", &variables, Overrides::default()).expect("valid");
    assert_eq!(origins(&loaded.settings), ["https://a.example", "https://b.example"]);
    let flags =
        Overrides { cors_origins: Some("https://c.example".into()), ..Overrides::default() };
    let loaded = load_all("", &variables, flags).expect("valid");
    assert_eq!(origins(&loaded.settings), ["https://c.example"]);
}

#[test]
fn invalid_origins_are_reported() {
    for bad in ["*", "null", "shop.example", "https://shop.example/cart", "https://*.example"] {
        let toml = format!("cors.origins = ['https://shop.example', '{bad}']");
        assert_only_error(&toml, "cors.origins[1]", "scheme, host and port, without a path");
    }
    assert_only_error("cors.origins = 'https://shop.example'", "cors.origins", "must be a list");
    assert_only_error("cors.origin = ['https://a']", "cors.origin", "did you mean `cors.origins`");
    let below_a_head = "[log]\nformat = 'json'\ncluster.secret = 'sixteen bytes or more'";
    assert_only_error(below_a_head, "log.cluster", "did you mean `cluster.secret`");
}

#[test]
fn traces_are_off_unless_a_collector_is_named() {
    let got = settings("").traces;
    assert_eq!((got.endpoint, got.share, got.service_name), (None, 1.0, None));
    let got = settings("[traces]\nendpoint = 'http://c:4318'\nshare = 0.01\nservice_name = 'kv'");
    let endpoint = got.traces.endpoint.expect("named");
    assert_eq!(endpoint.as_str(), "http://c:4318/v1/traces");
    assert_eq!((got.traces.share, got.traces.service_name.as_deref()), (0.01, Some("kv")));
    let variables = [("STARLING_TRACES_SHARE", "0.5")];
    let loaded = load_all("", &variables, Overrides::default()).expect("valid");
    assert_eq!(loaded.settings.traces.share, 0.5);
}

#[test]
fn invalid_trace_settings_are_reported() {
    assert_only_error("traces.endpoint = 'c:4318'", "traces.endpoint", "http://127.0.0.1:4318");
    assert_only_error("traces.endpoint = 'https://c'", "traces.endpoint", "without TLS");
    for share in ["1.1", "-0.1", "-1", "2", "nan", "'1'"] {
        assert_only_error(&format!("traces.share = {share}"), "traces.share", "from 0 to 1");
    }
    assert_only_error("traces.service_name = ' '", "traces.service_name", "not empty");
    let elsewhere = load("traces.endpoint = 'http://c:4318/otlp'").expect("valid");
    assert!(elsewhere.warnings[0].contains("a path that ends in /v1/traces"), "{elsewhere:?}");
    let grpc = load("traces.endpoint = 'http://c:4317'").expect("valid");
    assert!(grpc.warnings.iter().any(|warning| warning.contains("4318")), "{:?}", grpc.warnings);
}

#[test]
fn log_filters_are_checked() {
    assert_eq!(settings("log.filter = 'info,starling=debug'").log.filter, "info,starling=debug");
    assert_only_error("log.filter = 'starling=loud'", "log.filter", "must be a level");
}

#[test]
fn certificates_need_keys_and_clusters_need_a_certificate_authority() {
    let own = "tls.certificate = 'c'\ntls.key = 'k'\n";
    let node = settings(own);
    let files = node.tls.files(&node.id).expect("TLS is on");
    assert_eq!((&files.peers, files.authority, files.plain), (&files.clients, None, false));
    assert!(settings("").tls.files(&node.id).is_none());
    assert_only_error("tls.certificate = 'c'", "tls.key", "without its key");
    assert_only_error("tls.key = 'k'", "tls.certificate", "without its certificate");
    assert_only_error("tls.peer.key = 'k'", "tls.peer.certificate", "without its certificate");
    assert_only_error(&format!("join = ['a:1']\n{own}"), "tls.authority", "prove themselves");
    assert_only_error(
        &format!("{own}tls.authority_key = 'a'"),
        "tls.authority",
        "has the certificate",
    );
    let apart =
        format!("{own}tls.authority = 'a'\ntls.peer = {{ certificate = 'pc', key = 'pk' }}");
    let apart = settings(&apart).tls.files(&node.id).expect("TLS is on");
    assert_eq!(apart.peers.certificate, Path::new("pc"));
    let plain = load("tls.plain = true").expect("valid");
    assert!(plain.warnings[0].contains("neither port speaks TLS"), "{:?}", plain.warnings);
}

#[test]
fn invitation_settings_have_the_lowest_priority() {
    let dir = tempfile::tempdir().expect("a folder");
    let invited =
        "id = 'node-4'\njoin = ['a:1']\n[tls]\ncertificate = 'c'\nkey = 'k'\nauthority = 'a'";
    std::fs::write(dir.path().join(INVITED_FILE), invited).expect("written");
    let of = format!("data_dir = {:?}\n", dir.path());
    let got = settings(&of);
    assert_eq!((got.id.as_str(), got.join[0].as_str()), ("node-4", "a:1"));
    let got = settings(&format!("{of}{NODES}tls.plain = true"));
    assert!(got.initial_nodes.is_empty() && got.tls.plain);
    assert_eq!(got.tls.certificate, Some(dir.path().join("c")), "wherever the directory is now");
    let now = Overrides { invited: Some("id = 'node-5'".into()), ..Overrides::default() };
    let got = load_all(&of, &[], now).expect("valid").settings;
    assert_eq!((got.id.as_str(), got.join.len()), ("node-5", 0));
}
