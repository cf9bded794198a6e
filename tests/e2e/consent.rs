//! Commands that replace or remove many values, copies or a guarantee.

use serde_json::Value;

use crate::cluster::Cluster;
use crate::shell::NodeShell;

/// Runs a command without consent, and checks that it names its effect and changes no property.
async fn refuses(shell: &NodeShell, line: &str, effect: &str) {
    let properties = "starling bucket list --json";
    let before = shell.ok(properties).await;
    let output = shell.run(&format!("starling {line}")).await;
    let told = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{line}: {told}");
    assert!(told.contains("say --yes to") && told.contains(effect), "{line}: {told}");
    assert_eq!(shell.ok(properties).await, before, "{line}");
}

async fn properties(shell: &NodeShell, bucket: &str) -> Value {
    serde_json::from_str(&shell.ok(&format!("starling bucket get {bucket} --json")).await).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn properties_that_remove_copies_or_guarantees_need_consent() {
    let shell = NodeShell::of(Cluster::start(3).await);
    shell.ok("starling bucket set b --changes true; starling put b k v").await;
    shell.ok("starling index create b by-name /name").await;
    refuses(&shell, "bucket set b --n 1", "2 of the 3 copies").await;
    refuses(&shell, "bucket create b --n 2", "1 of the 3 copies").await;
    refuses(&shell, "bucket set b --resolve lww", "siblings").await;
    for flag in ["--r one", "--w 1", "--sloppy true"] {
        refuses(&shell, &format!("bucket set b {flag}"), "reads can miss writes").await;
    }
    refuses(&shell, "bucket set b --changes false", "ends its history").await;
    refuses(&shell, "bucket reset b", "drops the index by-name").await;
    refuses(&shell, "bucket reset b", "ends its history").await;

    shell.ok("starling bucket set b --n 3 --changes true --resolve siblings --r one --w all").await;
    shell.ok("starling bucket reset unused; starling index drop b by-name").await;
    shell.ok("starling bucket reset b --yes").await;
    assert_eq!(properties(&shell, "b").await["changes"], false);
    shell.ok("starling bucket set empty --resolve lww --n 2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_loses_its_uniqueness_only_with_consent() {
    let shell = NodeShell::start().await;
    shell.ok("starling bucket set b --exact true").await;
    shell.ok("starling index create b mail /mail --unique --prefix user/").await;
    for line in [
        "index create b mail /mail",
        "index create b mail /mail /name --unique",
        "index create b mail /mail --unique --prefix user/a",
        "index drop b mail",
    ] {
        refuses(&shell, line, "duplicates").await;
    }
    shell.ok("starling index create b mail /mail --unique").await;
    shell.ok("starling index create b mail /mail --unique --prefix=").await;
    shell.ok("starling index create b mail /mail --yes").await;
    assert_eq!(shell.ok("starling index list b | grep -c 'mail.*false'").await, "1\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_replace_values_and_are_deleted_only_with_consent() {
    let shell = NodeShell::start().await;
    shell.ok("starling put b k old; starling backup create t; starling backup create t").await;
    shell.ok("starling put b k new").await;
    refuses(&shell, "backup restore t", "present values or properties of b").await;
    shell.ok("starling backup restore t --only-missing").await;
    shell.ok("starling backup restore t --bucket b --as c").await;
    assert_eq!(shell.ok("starling get b k; starling get c k").await, "newold");
    shell.ok("starling backup restore t --yes").await;
    assert_eq!(shell.ok("starling get b k").await, "old");

    refuses(&shell, "backup delete t --keep 1", "delete 1 backup: 20").await;
    refuses(&shell, "backup delete t $(ls t/backups | sed -n 1p)", "delete the backup 20").await;
    shell.ok("starling backup delete t --keep 2").await;
    assert_eq!(shell.ok("starling backup list t | grep -c complete").await, "2\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminal_gets_a_question_whose_default_is_no() {
    let shell = NodeShell::start().await;
    for command in ["clear", "drop"] {
        shell.ok("starling put b k v").await;
        for (answer, keys) in [("", "k\n"), ("n", "k\n"), ("y", "")] {
            let line = format!("script -qc 'starling bucket {command} b' /dev/null <<<'{answer}'");
            let shown = shell.ok(&line).await;
            assert!(shown.contains("its 1 key") && shown.contains("[y/N]"), "{shown}");
            assert_eq!(shell.ok("starling list b").await, keys, "{line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_replaces_no_file_by_mistake() {
    let shell = NodeShell::start().await;
    shell.ok("starling put users k v; starling export users all; head -1 all >part").await;
    let before = shell.ok("cat all part").await;
    assert!(shell.fails("starling export users part").await.contains("--fresh"));
    for format in ["ndjson", "csv"] {
        let mistyped = format!("starling export usres all --format {format} --fresh");
        assert!(shell.fails(&mistyped).await.contains("no keys to export"));
    }
    shell.ok("head -c 5000 /dev/zero | starling put users large").await;
    shell.fails("trap '' XFSZ; ulimit -f 2; starling export users all --fresh").await;
    assert_eq!(shell.ok("cat all part").await, before);
    assert_eq!(shell.ok("starling export users all --fresh; wc -l <all").await.trim(), "3");
    for name in ["all.csv", "all.ndjson.gz"] {
        shell.fails(&format!("starling export users {name}")).await;
        assert!(!shell.path(name).exists());
    }
    shell.ok("starling export empty none; starling export empty none --fresh").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_input_replaces_no_value() {
    let shell = NodeShell::start().await;
    shell.ok("starling put b k v").await;
    for line in ["starling put b k", "true | starling put b k -"] {
        assert!(shell.fails(line).await.contains("pass ''"), "{line}");
        assert_eq!(shell.ok("starling get b k").await, "v");
    }
    assert_eq!(shell.ok("starling put b k ''; starling get b k").await, "");
}
