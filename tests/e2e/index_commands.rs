//! `starling index` and `starling find`, and indexes in the other commands.

use std::net::SocketAddr;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{Method, StatusCode, Uri};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::{command, eventually};

/// Runs commands against one node, in a folder of its own.
struct Terminal {
    node: SocketAddr,
    folder: TempDir,
}

impl Terminal {
    fn at(node: SocketAddr) -> Self {
        Self { node, folder: TempDir::new().expect("a folder") }
    }

    /// Runs a command that has to end with this code. Returns its stdout and its stderr.
    async fn ends(&self, code: i32, line: &str) -> (String, String) {
        let mut command = command(&line.split_whitespace().collect::<Vec<_>>());
        command.current_dir(self.folder.path()).env("XDG_CACHE_HOME", self.folder.path());
        command.env("STARLING_NODE", self.node.to_string());
        let mut command = tokio::process::Command::from(command);
        let ended =
            tokio::time::timeout(Duration::from_secs(180), command.kill_on_drop(true).output());
        let Output { status, stdout, stderr } = ended.await.expect("it ends").expect("it starts");
        let [stdout, stderr] = [stdout, stderr].map(|it| String::from_utf8(it).expect("UTF-8"));
        assert_eq!(status.code(), Some(code), "{line}: {stdout}{stderr}");
        (stdout, stderr)
    }

    async fn all(&self, lines: &[&str]) {
        for line in lines {
            self.ends(0, line).await;
        }
    }

    /// The output of a command that succeeds, with single spaces between its words.
    async fn words(&self, line: &str) -> String {
        self.ends(0, line).await.0.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Runs a command that has to fail with all of these texts.
    async fn fails(&self, line: &str, texts: &[&str]) {
        let stderr = self.ends(1, line).await.1;
        assert!(texts.iter().all(|text| stderr.contains(text)), "{line}: {stderr}");
    }

    async fn states(&self, bucket: &str) -> Value {
        let printed = self.ends(0, &format!("index list {bucket} --json")).await.0;
        serde_json::from_str::<Value>(&printed).expect("JSON")["index_states"].take()
    }
}

/// An exact bucket `users` with two keys and a unique index.
const USERS: [&str; 4] = [
    "bucket set users --exact true",
    r#"put users ada {"mail":"a"}"#,
    r#"put users bob {"mail":"b"}"#,
    "index create users by-mail /mail --unique",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_created_shown_replaced_and_dropped() {
    let cluster = Cluster::start(3).await;
    let terminal = Terminal::at(cluster.http(0));
    assert_eq!(terminal.words("index list orders").await, "bucket orders has no indexes");
    terminal.ends(0, r#"put orders 1 {"status":"paid","date":"2026-12-01"}"#).await;
    for _ in 0..2 {
        let printed = terminal.words("index create orders by-status /status /date").await;
        assert_eq!(printed, "index by-status of orders is ready 1 value has a term");
    }
    assert_eq!(terminal.words("find orders by-status paid").await, "1");
    let table = "INDEX FIELDS UNIQUE STATE by-status /status /date false ready";
    assert_eq!(terminal.words("index list orders").await, table);
    assert!(terminal.words("bucket get orders").await.ends_with(table));

    let stderr = terminal.ends(0, "index create orders by-status /date").await.1;
    assert!(stderr.contains("replaces the index by-status(/status /date)"), "{stderr}");
    terminal.fails("index create orders by-date date", &["write a slash before each name"]).await;
    terminal.fails("index create orders by-date /date --unique", &["exact"]).await;
    terminal.fails("index drop orders by-date", &["no index by-date; it has by-status"]).await;
    terminal.ends(0, "index drop orders by-status").await;
    terminal.fails("index drop orders by-status", &["has no index by-status"]).await;
    terminal.fails("find orders by-status", &["no-such-index"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn find_takes_json_or_strings_and_follows_cursors() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    let values =
        ["-5", "123", "9007199254740992", "9007199254740993", r#""123""#, r#""a&b+c""#, "true"];
    for (key, value) in ('a'..).zip(values) {
        terminal.ends(0, &format!(r#"put things {key} {{"kind":"x","v":{value}}}"#)).await;
    }
    terminal.all(&["index create things by-v /v", "index create things by-kind /kind /v"]).await;
    for (arguments, keys) in [
        ("by-v", "g a b c d e f"),
        ("by-v -5", "a"),
        ("by-v 123", "b"),
        (r#"by-v "123""#, "e"),
        ("by-v 9007199254740993", "d"),
        ("by-v a&b+c", "f"),
        ("by-v true", "g"),
        ("by-v nothing", ""),
        ("by-kind x -5", "a"),
        ("by-kind x --start -5 --end 9007199254740993", "a b c"),
        ("by-kind x --end -1", "a"),
        ("by-kind x --start a", "f"),
        ("by-kind x --prefix 12", "e"),
        ("by-kind x --reverse --limit 2", "f e"),
    ] {
        assert_eq!(terminal.words(&format!("find things {arguments}")).await, keys, "{arguments}");
    }
    assert!(terminal.words("find things by-v true --long").await.ends_with(" 21 g"));
    assert!(terminal.words("find things by-v true --json").await.contains(r#""key":"g""#));
    terminal.fails("find things by-v 1 2", &["invalid-parameter"]).await;

    let tags = json!({"v": Vec::from_iter(1_000..1_250)}).to_string();
    for key in 0..5 {
        cluster
            .ask(0, Request::put(format!("/v1/kv/things/{key}"), tags.clone()))
            .await
            .expect(204);
    }
    let printed = terminal.words("find things by-v --start 1000 --end 2000").await;
    assert_eq!(printed, ["0 1 2 3 4"; 250].join(" "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_counts_the_values_with_a_term_and_both_commands_print_hints() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    let (stdout, stderr) = terminal.ends(0, "index create b i /zip").await;
    assert!(stdout.ends_with("0 values have a term\n") && !stderr.contains("spelling"), "{stderr}");
    terminal.all(&[r#"put b 1 {"zip":["1","2"]}"#, r#"put b 2 {"zip":"3"}"#, "put b 3 {}"]).await;
    assert!(terminal.words("index create b i /zip").await.ends_with("ready 2 values have a term"));
    for (line, hint) in [
        ("find b i 3", "a string in /zip"),
        ("index create b j /Zip", "Declare the index with /zip"),
        ("index create b j /city --json", "Check its spelling"),
    ] {
        let (stdout, stderr) = terminal.ends(0, line).await;
        assert!(stderr.contains(hint) && !stdout.contains(hint), "{line}: {stdout}{stderr}");
    }
    let limit = json!({"limits": {"requests_per_second": 10}});
    cluster.ask(0, Request::json("PATCH", "/v1/buckets/b", &limit)).await.expect(200);
    assert!(terminal.words("index create b i /zip").await.ends_with("at least 1 value has a term"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicates_fail_a_unique_index_and_are_refused_once_it_is_ready() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    terminal.all(&USERS[..3]).await;
    terminal.ends(0, r#"put users eve {"mail":"a"}"#).await;
    terminal.fails(USERS[3], &[r#""ada""#, r#""eve""#, "index-failed"]).await;
    assert!(terminal.words("index list users").await.ends_with("by-mail /mail true failed"));
    terminal.all(&["delete users eve", USERS[3]]).await;

    let refused = [r#"key "eve" is refused"#, "by-mail", "not-unique"];
    terminal.fails(r#"put users eve {"mail":"a"}"#, &refused).await;
    terminal.fails("edit users eve --set /mail=a", &refused).await;
    std::fs::write(terminal.folder.path().join("users.csv"), "id,mail\neve,a\n").expect("written");
    terminal.fails("import users users.csv --key id", &refused).await;
    assert_eq!(terminal.words("find users by-mail").await, "ada bob");
    terminal.ends(0, "index create users by-mail /mail --yes").await;
    terminal.ends(0, r#"put users eve {"mail":"a"}"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_ends_with_the_indexes_of_the_backup() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    terminal.all(&USERS).await;
    terminal
        .all(&[r#"put plain 1 {"v":1}"#, "bucket set timed --ttl 1h", "backup create saved"])
        .await;
    assert!(terminal.words("backup show saved").await.contains("indexes=by-mail(/mail, unique)"));
    // Swap the two mail addresses. Restoring either key alone would then violate the unique index.
    terminal
        .all(&[
            "delete users ada",
            r#"put users bob {"mail":"a"}"#,
            r#"put users ada {"mail":"b"}"#,
        ])
        .await;
    for bucket in ["users", "plain", "timed"] {
        terminal.ends(0, &format!("index create {bucket} later /v")).await;
    }
    let part = "backup restore saved --bucket users --prefix a --yes";
    terminal.fails(part, &[r#"key "ada" of users is left out"#, "by-mail", "restore again"]).await;
    assert_eq!(terminal.words("find users by-mail").await, "bob ada");
    terminal.ends(0, "backup restore saved --bucket users --keep-properties --yes").await;
    assert_eq!(terminal.words("find users by-mail").await, "ada bob");
    terminal.ends(0, "backup restore saved --only-missing").await;
    assert_eq!(terminal.states("users").await, json!({"by-mail": "ready", "later": "ready"}));

    terminal.ends(0, "backup restore saved --yes").await;
    assert_eq!(terminal.states("users").await, json!({"by-mail": "ready"}));
    assert_eq!(terminal.words("find users by-mail").await, "ada bob");
    assert_eq!(
        [terminal.states("plain").await, terminal.states("timed").await],
        [Value::Null, Value::Null]
    );

    // Swap the mail addresses again. This time the bucket's properties already match the backup.
    terminal
        .all(&[
            "delete users ada",
            r#"put users bob {"mail":"a"}"#,
            r#"put users ada {"mail":"b"}"#,
        ])
        .await;
    terminal
        .all(&["backup restore saved --yes", "backup restore saved --bucket users --as copy --yes"])
        .await;
    for bucket in ["users", "copy"] {
        assert_eq!(terminal.words(&format!("find {bucket} by-mail")).await, "ada bob");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_makes_a_bucket_with_a_unique_index_ordinary_again() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    terminal
        .all(&[
            "put plain 1 v",
            "bucket set timed --ttl 1h",
            "put timed 1 v",
            "backup create saved",
        ])
        .await;
    for bucket in ["plain", "timed"] {
        terminal.ends(0, &format!("bucket drop {bucket} --yes")).await;
        terminal.ends(0, &format!("bucket create {bucket} --exact true")).await;
        terminal.ends(0, &format!("index create {bucket} later /v --unique")).await;
    }
    terminal.all(&["cluster set --declared-only true", "backup restore saved --yes"]).await;
    for bucket in ["plain", "timed"] {
        let shown = terminal.words(&format!("bucket get {bucket}")).await;
        assert!(!shown.contains("EXACT") && !shown.contains("INDEX"), "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_reports_a_failed_index_unless_it_had_failed_in_the_backup() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    terminal.all(&USERS).await;
    terminal
        .all(&["backup create sound", "delete users ada", r#"put users eve {"mail":"a"}"#])
        .await;
    terminal.fails("backup restore sound --yes", &[r#"key "ada" of users is left out"#]).await;
    assert_eq!(terminal.words("find users by-mail").await, "eve bob");
    terminal.ends(0, "index drop users by-mail --yes").await;
    terminal
        .fails("backup restore sound --yes", &["an index can't be built", r#""ada""#, r#""eve""#])
        .await;
    assert_eq!(terminal.words("list users").await, "ada bob eve");

    terminal.ends(0, "backup create failed").await;
    let stderr = terminal.ends(0, "backup restore failed --yes").await.1;
    assert!(stderr.contains("as it had in the backup"), "{stderr}");
    assert_eq!(terminal.states("users").await, json!({"by-mail": "failed"}));
    terminal.all(&["delete users eve", "backup restore sound --yes"]).await;
    assert_eq!(terminal.states("users").await, json!({"by-mail": "ready"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_changes_a_unique_index_before_it_writes_the_keys() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    let narrow = "index create shop i /mail --unique --prefix user/";
    let order = r#"put shop order/1 {"mail":"a"}"#;
    terminal
        .all(&["bucket set shop --exact true", r#"put shop user/old {"mail":NaN}"#, narrow])
        .await;
    terminal.all(&[r#"put shop user/ada {"mail":"a"}"#, order, "backup create saved"]).await;
    terminal.fails(r#"put shop user/new {"mail":NaN}"#, &["wrong-type", "can't check"]).await;
    let restore = "backup restore saved --yes";

    terminal
        .all(&["delete shop order/1", "index create shop i /mail --unique --prefix=", restore])
        .await;
    assert_eq!(terminal.words("list shop").await, "order/1 user/ada user/old");
    terminal
        .all(&["index create shop i /name --unique --yes", r#"put shop user/eve {"mail":"a"}"#])
        .await;
    terminal.fails(restore, &["stays as it was"]).await;
    assert!(terminal.words("index list shop").await.contains("i /name true former"));

    terminal.all(&["bucket drop shop --yes", restore]).await;
    assert_eq!(terminal.words("list shop").await, "order/1 user/ada user/old");
    assert_eq!(terminal.states("shop").await, json!({"i": "ready"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_unique_index_stays_if_its_successor_fails() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    let narrow = "index create shop by-mail /mail --unique --prefix user/";
    let wide = "index create shop by-mail /mail --unique --prefix=";
    let twin = |bucket: &str| format!(r#"put {bucket} user/eve {{"mail":"a"}}"#);
    terminal
        .all(&["bucket set shop --exact true", narrow, r#"put shop user/ada {"mail":"a"}"#])
        .await;
    terminal.ends(0, r#"put shop order/1 {"mail":"a"}"#).await;
    let texts = ["stays as it was", r#""order/1""#, r#""user/ada""#];
    terminal.fails(wide, &texts).await;
    let (table, why) = terminal.ends(0, "index list shop").await;
    assert!(
        table.contains("former") && table.contains("failed") && why.contains(texts[1]),
        "{table}{why}"
    );
    terminal.ends(2, "index drop shop by-mail").await;
    terminal
        .all(&["backup create saved", "backup restore saved --bucket shop --as copy --yes"])
        .await;
    for bucket in ["shop", "copy"] {
        terminal.fails(&twin(bucket), &["not-unique"]).await;
        assert_eq!(terminal.words(&format!("find {bucket} by-mail")).await, "user/ada");
    }
    terminal.ends(0, r#"put shop order/2 {"mail":"a"}"#).await;

    terminal.ends(0, &format!("{narrow} --yes")).await;
    assert!(
        terminal.words("index list shop").await.ends_with("PREFIX by-mail /mail true ready user/")
    );
    terminal.all(&["delete shop order/1", "delete shop order/2", wide]).await;
    assert!(terminal.words("index list shop").await.ends_with("STATE by-mail /mail true ready"));
    terminal.fails(r#"put shop order/1 {"mail":"a"}"#, &["not-unique"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_duplicate_gets_in_while_a_unique_index_is_built_changed_or_restored() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    let rows = String::from_iter((0..1_500).map(|n| format!("user/{n:04},m{n:04}\n")));
    std::fs::write(terminal.folder.path().join("users.csv"), format!("id,mail\n{rows}"))
        .expect("written");
    terminal.all(&["bucket set users --exact true", "import users users.csv --key id"]).await;
    let twin = Request::put("/v1/kv/users/user/0-eve?timeout=30s", r#"{"mail": "m1499"}"#);
    for line in [
        USERS[3],
        "backup create saved",
        "backup restore saved --fresh --yes",
        "index create users by-mail /mail --unique --prefix user/ --yes",
        "index create users by-mail /mail --unique --prefix=",
    ] {
        let signing_up = async {
            while cluster.ask(0, Request::get("/v1/buckets/users")).await.json()["indexes"]
                .is_null()
            {
                assert_eq!(line, USERS[3], "the index is gone");
            }
            loop {
                let status = cluster.ask(0, twin.clone()).await.status;
                assert!([409, 503].contains(&status), "{status} during {line}");
            }
        };
        tokio::select! {
            _ = terminal.ends(0, line) => {}
            () = signing_up => {}
        }
    }
    cluster.ask(0, twin).await.expect_problem(409, "not-unique");
}

/// A stand-in for a node. `respond` gets the method and the path of each request.
async fn fake_node(
    respond: impl Fn(Method, &str) -> (u16, Value) + Send + Sync + 'static,
) -> Terminal {
    let respond = Arc::new(respond);
    let app = axum::Router::new().fallback(move |method: Method, uri: Uri| {
        let (status, body) = respond(method, uri.path());
        std::future::ready((StatusCode::from_u16(status).expect("a status"), body.to_string()))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let terminal = Terminal::at(listener.local_addr().expect("an address"));
    tokio::spawn(async { axum::serve(listener, app).await });
    terminal
}

/// The properties of a bucket, with an index `i` of this field and state.
fn properties(index: Option<(&str, &str)>) -> Value {
    let mut all =
        json!({"n": 3, "r": "quorum", "w": "quorum", "resolve": "siblings", "sloppy": false});
    if let Some((field, state)) = index {
        all["indexes"] = json!({"i": {"fields": [field]}});
        all["index_states"] = json!({"i": state});
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_outlasts_an_absent_node_and_notices_a_drop_or_a_change() {
    for (end, code, text) in [
        (Some(("/a", "ready")), 0, "is being built"),
        (None, 1, "was dropped meanwhile"),
        (Some(("/b", "ready")), 1, "was changed meanwhile, to i(/b)"),
    ] {
        let requests = AtomicUsize::new(0);
        let terminal = fake_node(move |_, _| match requests.fetch_add(1, Ordering::Relaxed) {
            // Response 5 simulates a node that has not caught up yet.
            0 | 5 => (200, properties(None)),
            1 | 4 => (503, Value::Null),
            2 => (202, properties(Some(("/a", "building")))),
            3 | 6 => (200, properties(Some(("/a", "building")))),
            _ => (200, properties(end)),
        });
        let stderr = terminal.await.ends(code, "index create b i /a").await.1;
        assert!(stderr.contains(text), "{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_is_declared_shown_restored_and_removed() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    let whole = "index create shop by-mail /mail --prefix= --yes";
    let limited = "index create shop by-mail /mail --unique --prefix user/";
    terminal
        .all(&[
            "bucket set shop --exact true",
            r#"put shop order/1 {"mail":"a"}"#,
            whole,
            "backup create whole",
        ])
        .await;
    let stderr = terminal.ends(0, limited).await.1;
    assert!(stderr.contains(r#"no key begins with its prefix "user/""#), "{stderr}");
    terminal.all(&[r#"put shop user/ada {"mail":"a"}"#, "backup create limited"]).await;
    let table = "INDEX FIELDS UNIQUE STATE PREFIX by-mail /mail true ready user/";
    assert_eq!(terminal.words("index list shop").await, table);

    for (line, keys) in [
        (whole, "order/1 user/ada"),
        ("backup restore limited --yes", "user/ada"),
        ("backup restore whole --yes", "order/1 user/ada"),
        (limited, "user/ada"),
        ("index create shop by-mail /mail --unique", "user/ada"),
    ] {
        terminal.ends(0, line).await;
        assert_eq!(terminal.words("find shop by-mail").await, keys, "{line}");
    }
    terminal.ends(0, "backup restore limited --bucket shop --as copy --yes").await;
    assert_eq!(terminal.words("index list copy").await, table);

    terminal.all(&[whole, r#"put shop user/eve {"mail":"a"}"#]).await;
    terminal.fails(limited, &[r#""user/ada""#, r#""user/eve""#]).await;
    // The verdict comes from the nodes' periodic reports.
    eventually("the advice has the prefix", Duration::from_secs(60), || async {
        let verdict = cluster.ask(0, Request::get("/v1/cluster")).await.text();
        verdict.contains("shop by-mail /mail --prefix=user/ --unique")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn count_adds_up_the_pages_and_edit_reports_its_conditions() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    terminal.all(&["bucket set b --exact true", "index create b i /t"]).await;
    let tags = json!({"t": Vec::from_iter(0..250), "left": 1}).to_string();
    for key in 0..41 {
        cluster.ask(0, Request::put(format!("/v1/kv/b/{key}"), tags.clone())).await.expect(204);
    }
    let first = cluster.ask(0, Request::get("/v1/index/b/i?count=true")).await.expect(200).json();
    assert!(first["count"] == 10_000 && first["next"].is_string(), "{first}");
    for (line, count) in [
        ("find b i --count", "10250"),
        ("find b i --count --limit 10001", "10001"),
        ("find b i 7 --count --json", r#"{ "count": 41 }"#),
        ("list b --count", "41"),
        ("list b 4 --count", "2"),
        ("list nothing --count", "0"),
    ] {
        assert_eq!(terminal.words(line).await, count, "{line}");
    }
    let (stdout, stderr) = terminal.ends(0, r#"find b i "7" --count"#).await;
    assert!(stdout == "0\n" && stderr.contains("a number in /t"), "{stdout}{stderr}");

    terminal.ends(0, "edit b 0 --expect /status=null --set /status=open").await;
    let stderr = terminal.ends(1, "edit b 0 --expect /status=null --if-match *").await.1;
    assert!(stderr.contains("/status does not have") && !stderr.contains("ETag"), "{stderr}");
    terminal
        .fails("edit b 0 --increment /left=-9 --at-least /lft=0", &["/lft can't be checked"])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_query_names_a_mistake_in_a_declaration_that_came_before_the_keys() {
    let cluster = Cluster::start(1).await;
    let terminal = Terminal::at(cluster.http(0));
    terminal.ends(0, "bucket set b --exact true").await;
    let cases = [
        ("plural", "/mail --prefix users/", "", "similar keys have /mail"),
        ("wildcard", "/mail --prefix /User*", "", "similar keys have /mail"),
        ("other", "/mail --prefix account/ --unique", "", "no key begins with its prefix"),
        ("field", "/email --prefix user/ --unique", "", "/email is missing or null"),
        ("twice", "/mail --prefix user/", "--prefix user/", "prefix is the beginning of a field"),
        ("queue", "/mail --prefix job/", "", ""),
    ];
    for (name, declaration, ..) in cases {
        terminal.ends(0, &format!("index create b {name} {declaration}")).await;
    }
    terminal.ends(0, r#"put b user/ada {"mail":"a"}"#).await;
    for (name, _, query, hint) in cases {
        let (stdout, stderr) = terminal.ends(0, &format!("find b {name} {query} --count")).await;
        assert_eq!(stdout, "0\n");
        assert!(stderr.contains(hint) && stderr.is_empty() == hint.is_empty(), "{name}: {stderr}");
    }
}
