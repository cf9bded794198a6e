//! `starling site`, `starling dev --sites`, and the commands of `docs/sites.md`. Each site has one node.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::ports::Port;
use crate::process::{self, BINARY, Process, eventually, run};
use crate::secured::Secured;

const PATIENCE: Duration = Duration::from_secs(120);

/// Runs commands at one site.
pub(crate) struct SiteShell {
    flags: String,
}

impl SiteShell {
    pub(crate) fn at(node: SocketAddr) -> Self {
        Self { flags: format!("--node {node}") }
    }

    fn as_admin_of(site: &Secured) -> Self {
        let node = site.cluster.http(0);
        let ca = site.certificates.file("authority");
        let token = site.cluster.nodes[0].data_dir().join("admin-token");
        Self {
            flags: format!("--node {node} --ca {} --token-file {}", ca.display(), token.display()),
        }
    }

    /// Runs a command that has to end with this code. Returns its stdout and its stderr.
    pub(crate) async fn ends(&self, line: &str, code: i32) -> [String; 2] {
        let output = run(&words(&format!("{line} {}", self.flags))).await;
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("UTF-8"))
    }

    pub(crate) async fn ok(&self, line: &str) -> String {
        let [stdout, _] = self.ends(line, 0).await;
        stdout
    }

    /// Returns the whole error.
    pub(crate) async fn fails(&self, line: &str, code: i32, message: &str) -> String {
        let [_, stderr] = self.ends(line, code).await;
        assert!(stderr.contains(message), "{line}: {stderr}");
        stderr
    }

    pub(crate) fn spawn(&self, line: &str, log: &Path) -> Process {
        Process::start(&words(&format!("{line} {}", self.flags)), log)
    }

    pub(crate) async fn sites_of(&self, bucket: &str) -> Value {
        let printed = self.ok(&format!("bucket get {bucket} --json")).await;
        serde_json::from_str::<Value>(&printed).expect("JSON")["sites"].take()
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

pub(crate) async fn until_printed(process: &Process, text: &str) {
    eventually(text, PATIENCE, || async {
        let log = process.log();
        assert!(!log.contains("starling: "), "{log}");
        log.contains(text)
    })
    .await;
}

/// Starts the sites fra and nyc, which know each other and share nothing.
async fn two_sites() -> ([Cluster; 2], [SiteShell; 2]) {
    let clusters = [Cluster::start(1).await, Cluster::start(1).await];
    let shells = clusters.each_ref().map(|cluster| SiteShell::at(cluster.http(0)));
    shells[0].ok(&format!("site add nyc --url {}", clusters[1].http(0))).await;
    shells[1].ok(&format!("site add fra --url {}", clusters[0].http(0))).await;
    (clusters, shells)
}

async fn start_dev(folder: &Path, base_port: &Port, log: &str) -> Process {
    let data = folder.join("dev");
    let port = base_port.number();
    let line =
        format!("dev --sites fra,nyc --nodes 1 --base-port {port} --data-dir {}", data.display());
    let mut command = process::command(&words(&line));
    // `site status` counts each partition at a low priority, which takes too long beside other tests.
    command.env("STARLING_PARTITIONS", "64");
    let dev = Process::spawn(&mut command, &folder.join(log));
    until_printed(&dev, "\nready\n").await;
    dev
}

async fn stop_dev(mut dev: Process) {
    dev.signal(Signal::TERM);
    assert!(dev.wait(PATIENCE).await.success(), "{}", dev.log());
}

/// Runs the tested code blocks of docs/sites.md. `nodes` gives the node address for each environment variable that they
/// use.
async fn run_page(folder: &Path, nodes: [(&str, SocketAddr); 4]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = tokio::process::Command::new("python3");
    command.args(["tests/checks/check-readme.py", "docs/sites.md"].map(|file| root.join(file)));
    command.arg("--path").arg(Path::new(BINARY).parent().expect("a folder"));
    command.envs(nodes.map(|(name, node)| (name, format!("http://{node}"))));
    command.current_dir(folder).env("XDG_CACHE_HOME", folder).kill_on_drop(true);
    let ended = tokio::time::timeout(PATIENCE, command.output()).await;
    let output = ended.expect("it ends").expect("python3 starts");
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_manual_works_on_dev_sites_and_a_restart_keeps_their_state() {
    let ports = Port::row(&[0, 1, 10, 11]);
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let fra = ports[0].address();
    let nyc = ports[2].address();
    let dev = start_dev(folder, &ports[0], "first.log").await;
    assert!(folder.join("dev/nyc/node-1/starling.toml").exists());
    let clusters = [Cluster::start(1).await, Cluster::start(1).await];
    let [old, new] = clusters.each_ref().map(|cluster| cluster.http(0));
    for line in ["put orders 1 paid", "bucket create stock --exact true", "put stock tea 3"] {
        SiteShell::at(old).ok(line).await;
    }

    run_page(folder, [("FRA", fra), ("NYC", nyc), ("OLD", old), ("NEW", new)]).await;
    assert_eq!(SiteShell::at(new).ok("get orders 1").await, "paid");
    assert_eq!(SiteShell::at(new).ok("get stock tea").await, "3");

    stop_dev(dev).await;
    let dev = start_dev(folder, &ports[0], "second.log").await;
    assert_eq!(SiteShell::at(fra).sites_of("demo").await, json!(["nyc"]));
    assert_eq!(SiteShell::at(nyc).sites_of("demo").await, Value::Null, "the page has removed fra");
    assert_eq!(SiteShell::at(nyc).ok("get demo greeting").await, "hello");
    stop_dev(dev).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_outlasts_restarts_and_ends_only_with_the_last_write() {
    let ([mut remote, mut local], [fra, nyc]) = two_sites().await;
    nyc.fails("site wait rome", 1, "knows no site rome").await;
    nyc.fails("site wait fra", 1, "no bucket is shared with fra").await;
    fra.ok("bucket set carts --sites nyc").await;
    fra.ok("put carts bob rice").await;
    let is_named = || async { fra.ok("site status").await.ends_with("not shared: carts\n") };
    eventually("a bucket that nobody pulls counts as not shared", PATIENCE, is_named).await;
    nyc.ok("bucket set carts --sites fra").await;
    nyc.ok("site wait fra").await;

    local.kill9(0);
    fra.ok("put carts ada tea").await;
    remote.kill9(0);
    let mut wait = nyc.spawn("site wait fra", &local.folder().join("wait.txt"));
    until_printed(&wait, "waiting: can't reach").await;
    local.launch(0);
    until_printed(&wait, "waiting: carts can't be pulled from fra").await;
    nyc.fails("site wait fra --timeout 1s", 1, "gave up after 1s").await;
    nyc.ok("cluster wait").await;
    assert_eq!(wait.try_wait(), None, "{}", wait.log());

    remote.launch(0);
    assert!(wait.wait(PATIENCE).await.success(), "{}", wait.log());
    assert_eq!(nyc.ok("get carts ada").await, "tea");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_neither_shares_a_bucket_nor_ends_its_sharing() {
    let (clusters, [fra, nyc]) = two_sites().await;
    let folder = clusters[0].folder().display();
    let restore =
        |backup: &str| format!("backup restore {folder}/{backup} --work-dir {folder}/work --yes");
    for line in ["put plain k old", "bucket set own --resolve lww", "put own k old"] {
        fra.ok(line).await;
    }
    fra.ok(&format!("backup create {folder}/before")).await;
    for declared_only in [false, true] {
        for bucket in ["plain", "own"] {
            fra.ok(&format!("bucket set {bucket} --sites nyc --ttl 1h --resolve lww --yes")).await;
            nyc.ok(&format!("bucket set {bucket} --sites fra")).await;
            fra.ok(&format!("put {bucket} k new")).await;
        }
        fra.ok(&format!("cluster set --declared-only {declared_only}")).await;
        fra.ok(&restore("before")).await;
        nyc.ok("site wait fra").await;
        for bucket in ["plain", "own"] {
            assert_eq!(fra.sites_of(bucket).await, json!(["nyc"]));
            assert!(fra.ok(&format!("bucket get {bucket}")).await.contains("lww"));
            assert_eq!(nyc.ok(&format!("get {bucket} k")).await, "old");
        }
    }
    fra.ok(&format!("backup create {folder}/shared")).await;
    fra.ok(&format!("{} --bucket own --as copy", restore("shared"))).await;
    assert_eq!(fra.sites_of("copy").await, Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_sites_share_a_bucket_until_the_operator_confirms_the_end() {
    let settings = "auth = \"enforce\"\n";
    let sites = [Secured::start(1, settings).await, Secured::start(1, settings).await];
    let [fra, nyc] = sites.each_ref().map(SiteShell::as_admin_of);
    for (here, name, other) in [(&fra, "nyc", &sites[1]), (&nyc, "fra", &sites[0])] {
        let file = other.cluster.folder().join("token");
        let ca = other.certificates.file("authority");
        let create = "token create site --rights replicate --buckets *";
        fs::write(&file, SiteShell::as_admin_of(other).ok(create).await).expect("written");
        let add = format!("site add {name} --url {} --site-ca {}", other.url(0, ""), ca.display());
        here.fails(&add, 1, "site-unreachable").await;
        here.ok(&format!("{add} --site-token-file {}", file.display())).await;
        assert!(here.ok(&format!("bucket set carts --sites {name}")).await.contains(" SITES "));
    }
    fra.ok("put carts ada tea").await;
    nyc.ok("site copy fra").await;
    nyc.ok("site wait fra").await;

    nyc.fails("bucket clear carts", 2, "at all sites").await;
    nyc.fails("bucket set carts --sites none", 2, "sharing of carts with fra for good").await;
    nyc.fails("bucket set carts --sites none", 2, "first stop the bucket's clients").await;
    nyc.fails("bucket drop carts", 2, "first end the sharing").await;
    nyc.fails("site remove fra", 2, "sharing of carts for good").await;
    assert_eq!(nyc.sites_of("carts").await, json!(["fra"]));
    nyc.ok("bucket set carts --sites none --yes").await;
    assert!(nyc.ok("site status").await.ends_with("not shared: carts\n"));
    assert_eq!(nyc.ok("get carts ada").await, "tea");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_and_an_import_wait_for_increments_of_another_site() {
    let ([mut remote, mut local], [fra, nyc]) = two_sites().await;
    fra.ok("bucket set views --documents true --sites nyc").await;
    nyc.ok("bucket set views --documents true --sites fra").await;
    let folder = local.folder().display().to_string();
    let restore = format!("backup restore {folder}/backups --work-dir {folder}/work");
    for (line, sum) in [(restore, 5), (format!("import views {folder}/export"), 10)] {
        local.kill9(0);
        fra.ok("edit views home --increment /n=5").await;
        fra.ok(&format!("backup create {folder}/backups")).await;
        fra.ok(&format!("export views {folder}/export --fresh")).await;
        remote.kill9(0);
        local.launch(0);
        nyc.ok("cluster wait").await;
        let mut command = nyc.spawn(&line, &local.folder().join(format!("{sum}.log")));
        let is_waiting = || async { command.log().contains("waiting: views") };
        eventually("the command waits for fra", PATIENCE, is_waiting).await;
        remote.launch(0);
        assert!(command.wait(PATIENCE).await.success(), "{}", command.log());
        fra.ok("site wait nyc").await;
        for site in [&fra, &nyc] {
            assert_eq!(site.ok("get views home").await.trim(), json!({"n": sum}).to_string());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moment_is_not_restored_over_a_key_that_is_on_its_way_from_another_site() {
    let ([mut here, there], [fra, nyc]) = two_sites().await;
    let folder = there.folder();
    let target = format!("{0}/target --work-dir {0}", folder.display());
    fra.ok("bucket set b --sites nyc").await;
    nyc.ok("bucket set b --sites fra").await;
    fra.ok("site wait nyc").await;
    let follower = fra.spawn(&format!("backup follow {target}"), &folder.join("follow.log"));
    until_printed(&follower, "b: moments from").await;
    drop(follower);
    here.sigterm_all().await;
    nyc.ok("put b k newer").await;
    there.pause(0);
    here.launch(0);
    here.wait_ready().await;
    let mut restore =
        fra.spawn(&format!("backup restore {target} --at latest"), &folder.join("restore.log"));
    eventually("it waits for nyc", PATIENCE, || async { restore.log().contains("nyc") }).await;
    there.resume(0);
    assert_eq!(restore.wait(PATIENCE).await.code(), Some(1));
    assert!(restore.log().contains("there are keys in b"), "{}", restore.log());
}
