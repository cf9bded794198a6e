//! The binary as its users meet it: exit codes, what goes to stdout and stderr, `starling dev`.

#[path = "e2e/ports.rs"]
#[expect(dead_code, reason = "these tests need only rows of ports")]
mod ports;

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tempfile::TempDir;

use crate::ports::Port;

const DEADLINE: Duration = Duration::from_secs(60);

/// The ports of `starling dev`, counted from its base port.
const DEV_PORTS: [u16; 6] = [0, 1, 10, 11, 20, 21];

fn starling(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
    command.args(arguments).env_remove("STARLING_NODE").stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    starling(arguments).output().expect("runs")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn assert_code(output: &Output, code: i32) {
    assert_eq!(output.status.code(), Some(code), "{}{}", stdout(output), stderr(output));
}

/// Waits until something holds.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "real processes take real time")]
fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < DEADLINE, "{what}: not within {DEADLINE:?}");
        sleep(Duration::from_millis(50));
    }
}

/// A running `starling dev`, ended with its nodes when dropped.
struct Dev {
    process: Child,
    base_port: u16,
    _ports: Vec<Port>,
    folder: TempDir,
}

impl Dev {
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let ports = Port::row(&DEV_PORTS);
        let base_port = ports[0].number();
        let process = Self::spawn(folder.path(), base_port);
        let dev = Self { process, base_port, _ports: ports, folder };
        dev.ready()
    }

    fn spawn(folder: &Path, base_port: u16) -> Child {
        let folder = folder.to_str().expect("UTF-8");
        let port = base_port.to_string();
        let mut command = starling(&["dev", "--data-dir", folder, "--base-port", &port]);
        command.stdout(Stdio::piped()).spawn().expect("starts")
    }

    fn ready(mut self) -> Self {
        let stdout = self.process.stdout.take().expect("piped");
        let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
        assert!(lines.any(|line| line == "ready"), "dev ended before it was ready");
        self
    }

    fn again(mut self) -> Self {
        self.process = Self::spawn(self.folder.path(), self.base_port);
        self.ready()
    }

    fn url(&self, node: u16) -> String {
        format!("http://127.0.0.1:{}", self.base_port + 10 * (node - 1))
    }

    fn client(&self, node: u16, arguments: &[&str]) -> Output {
        starling(arguments).args(["--node", &self.url(node)]).output().expect("runs")
    }

    fn pid(&self, node: u16) -> Pid {
        let file = self.folder.path().join(format!("node-{node}/pid"));
        let text = std::fs::read_to_string(file).expect("a pid file");
        Pid::from_raw(text.trim().parse().expect("a number")).expect("not 0")
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.process.id().cast_signed()).expect("not 0");
        kill_process(pid, signal).expect("it runs");
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Fails only if the process has ended already.
        let _ended = self.process.kill();
        let _status = self.process.wait();
    }
}

fn is_gone(pid: Pid) -> bool {
    test_kill_process(pid).is_err()
}

#[test]
fn wrong_use_ends_with_2_and_failure_with_1() {
    for (arguments, said) in [
        (&["frobnicate"][..], "unrecognized subcommand 'frobnicate'"),
        (&["get", "b"], "<KEY>; Usage: starling get"),
        (&["get", "b", "k", "--jsn"], "unexpected argument '--jsn'"),
    ] {
        let wrong = run(arguments);
        assert_code(&wrong, 2);
        assert!(stderr(&wrong).contains(said), "{}", stderr(&wrong));
        assert_eq!(stderr(&wrong).lines().count(), 1, "{}", stderr(&wrong));
    }
    assert_code(&run(&["get", "-b", "k", "--node", "http://127.0.0.1:1"]), 2);
    assert_code(&run(&["get", "b", "k", "--node", "ftp://127.0.0.1:1"]), 2);
    assert_code(&run(&["get", "b", "k", "--node", "http://127.0.0.1:1,127.0.0.1:x"]), 2);
    assert_code(&run(&["server", "--http", "nowhere"]), 2);
    let version = run(&["--version"]);
    assert_code(&version, 0);
    assert_eq!(stdout(&version), format!("starling {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn every_command_fails_and_names_an_unreachable_node() {
    for words in [
        "get b k",
        "put b k v",
        "delete b k",
        "cluster status",
        "cluster ring",
        "cluster plan --leave a",
        "cluster apply --leave a --yes",
        "cluster abort",
        "cluster recover --survivors a --lost b --yes",
        "cluster repair",
        "cluster explain b k",
        "bench --count 1",
        "list b",
        "export b",
    ] {
        let mut arguments: Vec<&str> = words.split(' ').collect();
        arguments.extend(["--node", "http://127.0.0.1:1"]);
        let unreachable = run(&arguments);
        assert_code(&unreachable, 1);
        let said = stderr(&unreachable);
        let names_it = said.starts_with("starling: can't reach ") && said.contains("127.0.0.1:1");
        assert!(names_it, "{words}: {said}");
        assert_eq!(said.lines().count(), 1, "{words}: {said}");
        let help = run(&[&arguments[..], &["--help"]].concat());
        assert!(stdout(&help).contains("no node answers"), "{words}: {}", stdout(&help));
    }
}

#[test]
fn check_config_says_all_that_is_wrong() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("starling.toml");
    let path = file.to_str().expect("UTF-8");
    std::fs::write(&file, "id = 'a'\n").expect("written");
    assert_code(&run(&["check-config", path]), 0);
    std::fs::write(&file, "id = ''\nport = 3\n").expect("written");

    let plain = run(&["check-config", path]);
    let json = run(&["check-config", path, "--json"]);

    assert_code(&plain, 1);
    assert!(stderr(&plain).contains(&format!("{path}:1: `id`")), "{}", stderr(&plain));
    assert!(stderr(&plain).contains(&format!("{path}:2: `port`")), "{}", stderr(&plain));
    assert_code(&json, 1);
    let report: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON");
    assert_eq!(report["errors"].as_array().map(Vec::len), Some(2));
}

#[test]
fn values_and_siblings_round_trip_through_the_command_line() {
    let dev = Dev::start();
    assert_code(&dev.client(1, &["put", "b", "..", "one"]), 0);
    let got = dev.client(2, &["get", "b", "..", "--show-context"]);
    assert_code(&got, 0);
    assert_eq!(stdout(&got), "one");
    let context = stderr(&got).trim().strip_prefix("context: ").expect("a context").to_owned();

    assert_code(&dev.client(1, &["put", "b", "..", "two", "--context", &context]), 0);
    assert_code(&dev.client(3, &["put", "b", "..", "three", "--context", &context]), 0);
    let siblings = dev.client(2, &["get", "b", "..", "--consistency", "all"]);
    assert_code(&siblings, 3);
    assert!(stdout(&siblings).contains("sibling 2 of 2"), "{}", stdout(&siblings));
    let json = dev.client(2, &["get", "b", "..", "--json"]);
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON");
    let joined = json["context"].as_str().expect("a context").to_owned();

    let mut put = starling(&["put", "b", "..", "-", "--context", &joined, "--node", &dev.url(1)]);
    let mut put = put.stdin(Stdio::piped()).spawn().expect("starts");
    put.stdin.take().expect("piped").write_all(b"\xff\0").expect("written");
    assert!(put.wait().expect("ends").success());
    assert_eq!(dev.client(3, &["get", "b", ".."]).stdout, b"\xff\0");
    assert_code(&dev.client(1, &["put", "b", "empty", ""]), 0);
    assert_eq!(dev.client(2, &["get", "b", "empty"]).stdout, b"");
    assert_code(&dev.client(1, &["delete", "b", ".."]), 0);
    assert_code(&dev.client(1, &["get", "b", ".."]), 1);

    let status = dev.client(1, &["cluster", "status"]);
    assert!(stdout(&status).contains("3 nodes: 3 up"), "{}", stdout(&status));
    assert_code(&dev.client(1, &["cluster", "ring"]), 0);
    assert_code(&dev.client(1, &["cluster", "explain", "b", ".."]), 0);
}

#[test]
fn keys_are_listed_exported_and_imported_as_they_are() {
    let dev = Dev::start();
    assert_code(&dev.client(1, &["bucket", "set", "log", "--group-by", "/"]), 0);
    for key in ["ada/2", "ada/1", "bob/1", "a b+c%d"] {
        assert_code(&dev.client(1, &["put", "log", key, key, "--content-type", "text/plain"]), 0);
    }
    let lines = |output: &Output| {
        assert_code(output, 0);
        stdout(output).lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(lines(&dev.client(2, &["list", "log", "ada/"])), ["ada/1", "ada/2"]);
    let last = dev.client(3, &["list", "log", "ada/", "--reverse", "--limit", "1"]);
    assert_eq!(lines(&last), ["ada/2"]);
    let mut all = lines(&dev.client(2, &["list", "log"]));
    all.sort();
    assert_eq!(all, ["a b+c%d", "ada/1", "ada/2", "bob/1"]);
    assert_eq!(lines(&dev.client(2, &["list", "log", "a b+"])), ["a b+c%d"]);
    assert_code(&dev.client(2, &["list", "log", "ada", "--reverse"]), 1);

    // Add siblings, one of them a tombstone, and a binary value.
    assert_code(&dev.client(1, &["put", "log", "bob/1", "other", "--context", "none"]), 0);
    assert_code(&dev.client(1, &["delete", "log", "bob/1", "--context", "none"]), 0);
    let mut put = starling(&["put", "log", "ada/1", "-", "--node", &dev.url(1)]);
    let mut put = put.stdin(Stdio::piped()).spawn().expect("starts");
    put.stdin.take().expect("piped").write_all(b"\xff\0\n").expect("written");
    assert!(put.wait().expect("ends").success());

    let file = dev.folder.path().join("export");
    let file = file.to_str().expect("UTF-8");
    assert_code(&dev.client(1, &["export", "log", file]), 0);
    let again = dev.client(1, &["export", "log", file]);
    assert_code(&again, 2);
    assert!(stderr(&again).contains("--fresh"), "{}", stderr(&again));
    for _ in 0..2 {
        assert_code(&dev.client(2, &["import", "copy", file]), 0);
        assert_eq!(dev.client(3, &["get", "copy", "ada/1"]).stdout, b"\xff\0\n");
        let siblings = dev.client(3, &["get", "copy", "bob/1"]);
        assert_code(&siblings, 3);
        let shown = stdout(&siblings);
        let has_all =
            ["sibling 3 of 3", "other", "deleted"].iter().all(|part| shown.contains(part));
        assert!(has_all, "{shown}");
    }
    let json = dev.client(1, &["get", "copy", "ada/2", "--json"]);
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON");
    assert_eq!(json["content_type"], "text/plain");

    let whole = std::fs::read_to_string(file).expect("readable");
    let (cut, _) = whole.rsplit_once("{\"next\":null}").expect("the last line");
    std::fs::write(file, cut).expect("written");
    let told = dev.client(2, &["import", "cut", file]);
    assert_code(&told, 1);
    assert!(stderr(&told).contains("the export is cut off"), "{}", stderr(&told));
    assert_code(&dev.client(3, &["get", "cut", "ada/2"]), 1);
    assert_code(&dev.client(2, &["import", "cut", file, "--partial"]), 0);
    assert_eq!(stdout(&dev.client(3, &["get", "cut", "ada/2"])), "ada/2");

    let table = dev.folder.path().join("table.csv");
    std::fs::write(&table, "\u{feff}id;name\r\n7;Ada\r\n;\r\n").expect("written");
    let table = table.to_str().expect("UTF-8");
    assert_code(&dev.client(1, &["import", "rows", table]), 2);
    assert_code(&dev.client(1, &["import", "rows", table, "--key", "id"]), 0);
    let row = dev.client(2, &["get", "rows", "7"]);
    assert_eq!(stdout(&row), r#"{"id":"7","name":"Ada"}"#);
}

#[test]
fn an_import_writes_all_of_a_good_file_and_nothing_of_a_bad_one() {
    let dev = Dev::start();
    let path = dev.folder.path().join("file");
    let file = path.to_str().expect("UTF-8");
    let write = |bytes: &[u8]| std::fs::write(&path, bytes).expect("written");
    assert_code(&dev.client(1, &["put", "b", "x", "kept"]), 0);
    let long = format!("id,a\n1,b\n{},c\n", "k".repeat(2_049));
    // Only the node knows how large a value may be.
    let large = format!(
        "{{\"key\":\"1\",\"text\":\"\"}}\n{{\"key\":\"x\",\"text\":\"{}\"}}",
        "v".repeat(9 << 20)
    );
    for (bytes, key, line) in [
        (&b"{\"key\":\"1\",\"text\":\"\"}\n{\"key\":\"x\"}\n"[..], None, "line 2"),
        (b"id,a\n1,b\n2,\"c\n3,d\n", Some("id"), "line 3"),
        (long.as_bytes(), Some("id"), "line 3"),
        (large.as_bytes(), None, "line 2: the value has 9437184 bytes"),
        (b"\xef\xbb\xbfid,a\n1,b\n2,\xff\n", Some("id"), "line 3"),
    ] {
        write(bytes);
        let key = key.map_or(vec![], |key| vec!["--key", key]);
        let refused = dev.client(1, &[&["import", "b", file], &key[..]].concat());
        assert_code(&refused, 1);
        assert!(stderr(&refused).contains(line), "{}", stderr(&refused));
        assert_eq!(stdout(&dev.client(2, &["list", "b"])), "x\n", "{}", stderr(&refused));
    }
    assert_eq!(stdout(&dev.client(2, &["get", "b", "x"])), "kept");

    // Stdin is checked as a whole too.
    let from_stdin = |arguments: &[&str], input: &[u8]| {
        let mut import = starling(&[&["import"], arguments, &["--node", &dev.url(1)]].concat());
        let import = import.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut import = import.expect("starts");
        import.stdin.take().expect("piped").write_all(input).expect("written");
        import.wait_with_output().expect("ends")
    };
    let lines = b"{\"key\":\"1\",\"text\":\"\"}\n{\"key\":\"2\",\"text\":\"\"}\n{\"key\":\"3\"}\n";
    let stopped = from_stdin(&["piped"], lines);
    assert_code(&stopped, 1);
    let told = stderr(&stopped);
    assert!(told.contains("line 3"), "{told}");
    assert_eq!(stdout(&dev.client(2, &["list", "piped"])), "");
    assert_code(&from_stdin(&["rows", "--key", "ID"], b"id;name\n1;Alan\n"), 0);
    let row = dev.client(2, &["get", "rows", "1"]);
    assert_eq!(stdout(&row), r#"{"id":"1","name":"Alan"}"#);

    // The last line for each key wins, whether the key's lines are adjacent or far apart in the file.
    let line = |key: usize, text: usize| format!("{{\"key\":\"{key}\",\"text\":\"{text}\"}}\n");
    let near = (0..400).map(|number| line(number / 20, number));
    let far = (400..1_600).map(|number| line(20 + number % 60, number));
    write(near.chain(far).collect::<String>().as_bytes());
    assert_code(
        &dev.client(1, &["import", "order", file, "--jobs", "32", "--duplicates", "last"]),
        0,
    );
    let exported = dev.client(2, &["export", "order", "--consistency", "all"]);
    let mut last = stdout(&exported)
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"))
        .filter(|line| !line["key"].is_null())
        .map(|line| (line["key"].to_string(), line["value"].to_string()))
        .collect::<Vec<_>>();
    last.sort();
    let mut expected = (0..20).map(|key| (key, 20 * key + 19)).collect::<Vec<_>>();
    expected.extend((1_540..1_600).map(|number| (20 + number % 60, number)));
    let mut expected = expected
        .into_iter()
        .map(|(key, text): (usize, usize)| {
            (format!("\"{key}\""), format!("\"{}\"", STANDARD.encode(text.to_string())))
        })
        .collect::<Vec<_>>();
    expected.sort();
    assert_eq!(last, expected);
}

#[test]
fn properties_of_buckets_are_shown_changed_and_reset() {
    let dev = Dev::start();
    let row = |output: &Output, bucket: &str| {
        assert_code(output, 0);
        let shown = stdout(output);
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        shown.lines().map(words).find(|words| words[0] == bucket).expect("a line of the bucket")
    };
    let none = dev.client(1, &["bucket", "list"]);
    assert_eq!(stdout(&none), "no bucket has properties of its own\n");
    let defaults = ["b", "3", "quorum", "quorum", "siblings", "false"];
    assert_eq!(row(&dev.client(1, &["bucket", "get", "b"]), "b"), defaults);

    let set = dev.client(1, &["bucket", "set", "b", "--r", "one", "--w", "3"]);
    assert_eq!(row(&set, "b"), ["b", "3", "one", "3", "siblings", "false"]);
    let more = dev.client(1, &["bucket", "set", "b", "--resolve", "lww", "--sloppy", "true"]);
    assert_eq!(row(&more, "b"), ["b", "3", "one", "3", "lww", "true"], "what was set before stays");
    assert_eq!(row(&dev.client(1, &["bucket", "list"]), "b"), row(&more, "b"));
    let json = dev.client(1, &["bucket", "get", "b", "--json"]);
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON");
    assert_eq!((&json["r"], &json["w"]), (&"one".into(), &3.into()));

    let wrong = dev.client(1, &["bucket", "set", "b", "--w", "4"]);
    assert_code(&wrong, 1);
    assert!(stderr(&wrong).contains("w is wrong"), "{}", stderr(&wrong));
    assert_eq!(row(&dev.client(1, &["bucket", "reset", "b", "--yes"]), "b"), defaults);
    let moves = dev.client(1, &["bucket", "set", "b", "--n", "2", "--yes"]);
    assert_eq!(row(&moves, "b")[1], "2");
    assert!(stderr(&moves).contains("its data moves"), "{}", stderr(&moves));
}

#[test]
fn values_expire_as_the_write_or_the_bucket_says() {
    let dev = Dev::start();
    let shown = |output: &Output| -> serde_json::Value {
        assert_code(output, 0);
        serde_json::from_slice(&output.stdout).expect("JSON")
    };
    let put = shown(&dev.client(1, &["put", "b", "k", "v", "--ttl", "1h", "--json"]));
    let get = shown(&dev.client(2, &["get", "b", "k", "--json"]));
    assert!(get["expires"].is_string() && get["expires"] == put["expires"], "{put} {get}");
    assert_code(&dev.client(1, &["put", "b", "k", "short-lived", "--ttl", "1s"]), 0);
    eventually("it reads as deleted", || {
        dev.client(3, &["get", "b", "k"]).status.code() == Some(1)
    });

    let set = dev.client(1, &["bucket", "set", "b", "--ttl", "30m"]);
    assert_code(&set, 0);
    assert!(stdout(&set).contains("TTL") && stdout(&set).contains("30m"), "{}", stdout(&set));
    assert_code(&dev.client(1, &["put", "b", "k", "v"]), 0);
    assert!(shown(&dev.client(2, &["get", "b", "k", "--json"]))["expires"].is_string());
    assert_code(&dev.client(1, &["put", "b", "k", "v", "--ttl", "none"]), 0);
    assert!(shown(&dev.client(2, &["get", "b", "k", "--json"]))["expires"].is_null());
    // An imported value without an expiry does not get the bucket's default `ttl`.
    let file = dev.folder.path().join("endless");
    let file = file.to_str().expect("UTF-8");
    assert_code(&dev.client(1, &["export", "b", file]), 0);
    assert_code(&dev.client(1, &["delete", "b", "k"]), 0);
    assert_code(&dev.client(1, &["import", "b", file]), 0);
    let imported = shown(&dev.client(2, &["get", "b", "k", "--json"]));
    assert!(imported["expires"].is_null() && imported["etag"].is_string(), "{imported}");
    let unset = dev.client(1, &["bucket", "set", "b", "--ttl", "none"]);
    assert_code(&unset, 0);
    assert!(!stdout(&unset).contains("TTL"), "{}", stdout(&unset));
    assert_code(&dev.client(1, &["put", "b", "k", "v", "--ttl", "5"]), 2);
}

#[test]
fn a_failed_conditional_write_says_what_to_do() {
    let dev = Dev::start();
    assert_code(&dev.client(1, &["put", "b", "k", "one", "--if-none-match", "*"]), 0);
    let again = dev.client(2, &["put", "b", "k", "two", "--if-none-match", "*"]);
    assert_code(&again, 1);
    assert!(stderr(&again).contains("precondition-failed"), "{}", stderr(&again));
    assert!(stderr(&again).contains("starling get --show-etag"), "{}", stderr(&again));

    let read = dev.client(3, &["get", "b", "k", "--show-etag"]);
    let etag = stderr(&read).trim().strip_prefix("etag: ").expect("an ETag").to_owned();
    let bare = etag.trim_matches('"');
    assert_code(&dev.client(1, &["put", "b", "k", "two", "--if-match", &etag]), 0);
    assert_code(&dev.client(1, &["delete", "b", "k", "--if-match", bare]), 1);
    assert_eq!(stdout(&dev.client(2, &["get", "b", "k"])), "two");
    assert_code(&dev.client(1, &["delete", "b", "k", "--if-none-match", bare]), 0);
    assert_code(&dev.client(2, &["get", "b", "k"]), 1);
}

#[test]
fn dev_does_not_restart_killed_nodes_stops_cleanly_and_keeps_its_data() {
    let mut dev = Dev::start();
    assert_code(&dev.client(1, &["put", "b", "k", "kept"]), 0);
    let killed = dev.pid(2);
    kill_process(killed, Signal::KILL).expect("it runs");
    eventually("node-2 is gone", || is_gone(killed));
    assert_eq!(stdout(&dev.client(1, &["get", "b", "k"])), "kept");
    let several = format!("{},{}", dev.url(2), dev.url(1));
    assert_eq!(stdout(&run(&["get", "b", "k", "--node", &several])), "kept");
    assert_code(&run(&["put", "b", "k", "kept", "--node", &several]), 0);
    let status = run(&["cluster", "status", "--node", &several]);
    assert!(stdout(&status).contains(", as node-1 sees it\n"), "{}", stdout(&status));

    let folder = dev.folder.path().to_str().expect("UTF-8").to_owned();
    let second = run(&["dev", "--data-dir", &folder, "--base-port", "64000"]);
    assert_code(&second, 1);
    assert!(stderr(&second).contains("another `starling dev` is running"), "{}", stderr(&second));
    let port = dev.base_port.to_string();
    let elsewhere = tempfile::tempdir().expect("a folder");
    let elsewhere = elsewhere.path().to_str().expect("UTF-8");
    let taken = run(&["dev", "--data-dir", elsewhere, "--base-port", &port]);
    assert_code(&taken, 1);
    assert!(stderr(&taken).contains(&format!("port {port}, node-1's")), "{}", stderr(&taken));

    let survivors = [dev.pid(1), dev.pid(3)];
    assert_eq!(dev.pid(2), killed, "nobody has started it again");
    dev.signal(Signal::TERM);
    assert!(dev.process.wait().expect("ends").success());
    assert!(survivors.into_iter().all(is_gone));
    let other = run(&["dev", "--data-dir", &folder, "--base-port", &port, "--nodes", "2"]);
    assert!(stderr(&other).contains("made with --nodes 3"), "{}", stderr(&other));

    let dev = dev.again();
    assert_eq!(stdout(&dev.client(2, &["get", "b", "k"])), "kept");
}

#[test]
fn nodes_end_with_a_dev_that_is_killed() {
    let mut dev = Dev::start();
    let nodes = [1, 2, 3].map(|node| dev.pid(node));
    kill_process(nodes[2], Signal::STOP).expect("it runs");
    dev.signal(Signal::KILL);
    dev.process.wait().expect("ends");
    eventually("all nodes are gone", || nodes.into_iter().all(is_gone));
}

#[test]
fn fresh_does_not_empty_a_foreign_folder() {
    let folder = tempfile::tempdir().expect("a folder");
    let precious = folder.path().join("precious");
    std::fs::write(&precious, "x").expect("written");
    let path = folder.path().to_str().expect("UTF-8");
    let ports = Port::row(&DEV_PORTS);
    let base_port = ports[0].number().to_string();
    let output = run(&["dev", "--fresh", "--data-dir", path, "--base-port", &base_port]);
    assert_code(&output, 1);
    assert!(stderr(&output).contains("no dev cluster"), "{}", stderr(&output));
    assert!(precious.exists());
}

#[test]
fn a_new_certificate_replaces_neither_the_authority_nor_the_key_of_another() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().to_str().expect("UTF-8");
    let cert = |arguments: &[&str]| run(&[&["cert"], arguments, &["--dir", dir]].concat());
    let files = || {
        ["authority", "authority-key", "web-key"]
            .map(|name| std::fs::read(folder.path().join(format!("{name}.pem"))).expect("a file"))
    };
    assert_code(&cert(&["init"]), 0);
    assert_code(&cert(&["node", "web"]), 0);
    let before = files();
    for kind in ["node", "client"] {
        for name in ["authority", "authority-key", "web-key"] {
            let refused = cert(&[kind, name, "--force"]);
            assert_code(&refused, 2);
            assert!(stderr(&refused).contains("choose another name"), "{}", stderr(&refused));
        }
    }
    assert_eq!(files(), before);
    assert_code(&cert(&["client", "api-key"]), 0);
    assert_code(&cert(&["client", "api-key", "--force"]), 0);
}
