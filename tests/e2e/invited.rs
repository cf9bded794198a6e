//! Nodes that join with credentials. An invitation gives a new machine its certificate, once.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use crate::access::GUARDED;
use crate::cluster::Cluster;
use crate::ports::Port;
use crate::process::{Process, eventually, run};
use crate::secured::Secured;

/// The ports and the folder of a new node.
struct Place {
    http: Port,
    peer: Port,
    folder: PathBuf,
}

impl Place {
    fn new(folder: &Path, name: &str) -> Self {
        let folder = folder.join(name);
        fs::create_dir(&folder).expect("a new folder");
        Self { http: Port::any(), peer: Port::any(), folder }
    }

    fn flags(&self, more: &[&str]) -> Vec<String> {
        let parent = std::process::id().to_string();
        let flags = [
            ("--http", self.http.address().to_string()),
            ("--peer", self.peer.address().to_string()),
            ("--data-dir", self.folder.join("data").display().to_string()),
            ("--parent-pid", parent),
        ];
        let flags = flags.into_iter().flat_map(|(name, value)| [name.to_owned(), value]);
        let server = std::iter::once("server".to_owned()).chain(flags);
        server.chain(more.iter().map(|flag| (*flag).to_owned())).collect()
    }

    fn start(&self, more: &[&str]) -> Process {
        let flags = self.flags(more);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        Process::start(&flags, &self.folder.join("log"))
    }
}

/// Runs `cluster invite` through node i.
async fn try_to_invite(secured: &Secured, i: usize, name: &str) -> Output {
    let authority = secured.certificates.file("authority");
    let node = secured.url(i, "");
    let mut arguments = vec!["cluster", "invite", name, "--node", &node];
    arguments.extend(["--ca", authority.to_str().expect("UTF-8")]);
    let token = secured.cluster.nodes[0].data_dir().join("admin-token");
    if token.exists() {
        arguments.extend(["--token-file", token.to_str().expect("UTF-8")]);
    }
    run(&arguments).await
}

async fn invite(secured: &Secured, name: &str) -> PathBuf {
    let output = try_to_invite(secured, 0, name).await;
    assert!(output.status.success(), "{output:?}");
    let file = secured.cluster.folder().join(format!("{name}.invitation"));
    fs::write(&file, output.stdout).expect("written");
    file
}

async fn wait_for_member(secured: &Secured, name: &str) {
    eventually("the node is a member, and up", Duration::from_secs(120), || async {
        let nodes = secured.status(0).await["nodes"].as_array().cloned().unwrap_or_default();
        let is_it =
            |node: &Value| node["id"] == name && node["role"] == "member" && node["state"] == "up";
        nodes.iter().any(is_it)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invited_node_joins_and_its_invitation_is_spent() {
    let secured = Secured::start(1, "").await;
    let invitation = invite(&secured, "node-2").await;
    let invitation = invitation.to_str().expect("UTF-8");
    let place = Place::new(secured.cluster.folder(), "second");
    // Starting with the invitation in another node's data directory fails, and leaves the invitation usable.
    let other = Place::new(secured.cluster.folder(), "other");
    let mut process = other.start(&["--id", "node-9"]);
    let url = format!("http://{}/readyz", other.http.address());
    eventually("the other node serves", Duration::from_secs(60), || async {
        secured.client.get(&url).send().await.is_ok_and(|answer| answer.status().is_success())
    })
    .await;
    process.kill();
    let flags = other.flags(&["--invitation", invitation]);
    let output = run(&flags.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("data directory of node-9"), "{said}");
    assert!(!other.folder.join("data/invited.toml").exists());
    // A start that can't store the certificates does not use up the invitation either.
    let in_the_way = place.folder.join("data/authority.new");
    fs::create_dir_all(&in_the_way).expect("a folder");
    let flags = place.flags(&["--invitation", invitation]);
    let output = run(&flags.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("authority.pem"), "{said}");
    fs::remove_dir(&in_the_way).expect("it is empty");
    let mut process = place.start(&["--invitation", invitation]);
    wait_for_member(&secured, "node-2").await;
    assert!(!place.folder.join("data/invitation-key.pem").exists());
    // A second node can't reuse the invitation.
    let thief = Place::new(secured.cluster.folder(), "thief");
    let flags = thief.flags(&["--invitation", invitation]);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let output = run(&flags).await;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("invitation-used"), "{said}");
    assert!(!thief.folder.join("data/node-key.pem").exists());
    // Reuse also fails for a node that has accepted a different invitation before.
    let kept = fs::read_to_string(place.folder.join("data/invited.toml")).expect("it was invited");
    let others = kept.replace("# Invitation ", "# Invitation 0");
    fs::create_dir_all(thief.folder.join("data")).expect("a folder");
    fs::write(thief.folder.join("data/invited.toml"), others).expect("written");
    let output = run(&flags).await;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("invitation-used"), "{said}");
    // A restart works with or without the used invitation.
    let url = format!("https://{}/readyz", place.http.address());
    for flags in [&["--invitation", invitation][..], &[]] {
        process.kill();
        process = place.start(flags);
        eventually("it serves again", Duration::from_secs(60), || async {
            let answer = secured.client.get(&url).send().await;
            answer.is_ok_and(|answer| answer.status().is_success())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_needs_a_node_with_the_key_of_the_certificate_authority() {
    let mut secured = Secured::start(2, "").await;
    // Only the first node has the key.
    eventually("the second node invites", Duration::from_secs(60), || async {
        let output = try_to_invite(&secured, 1, "node-3").await;
        output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("warning")
    })
    .await;
    secured.cluster.kill9(0);
    let id = secured.cluster.nodes[0].id.clone();
    let without_key = secured.certificates.cert(&["node", &id, "--force"]).await;
    // Append `plain = true` to the settings that `starling cert` printed, as the manual tells operators to do.
    secured.cluster.write_settings(0, &format!("{without_key}plain = true\n"));
    secured.cluster.launch(0);
    secured.wait_ready(0).await;
    let output = try_to_invite(&secured, 1, "node-3").await;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("tls.authority_key"), "{said}");
    assert!(output.stdout.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dead_first_node_is_replaced_as_advised_without_a_restart_of_another() {
    let mut secured = Secured::start(3, "auth = \"enforce\"\n").await;
    secured.cluster.kill9(0);
    let authority = secured.certificates.file("authority").display().to_string();
    let token = secured.cluster.nodes[1].data_dir().join("admin-token").display().to_string();
    let node = secured.url(1, "");
    let command = async |line: &str| {
        let access = ["--node", &node, "--ca", &authority, "--token-file", &token];
        run(&line.split(' ').chain(access).collect::<Vec<_>>()).await
    };
    eventually("the advice is given", Duration::from_secs(60), || async {
        let output = command("cluster invite node-4").await;
        String::from_utf8_lossy(&output.stderr).contains("starling cert node node-4")
    })
    .await;
    let place = Place::new(secured.cluster.folder(), "successor");
    let tls = secured.certificates.cert(&["node", "node-4"]).await;
    let key = secured.certificates.file("authority-key");
    let settings = place.folder.join("node-4.toml").display().to_string();
    fs::write(&settings, format!("{tls}authority_key = {key:?}\n")).expect("written");
    let peer = secured.cluster.nodes[1].peer.address().to_string();
    let _successor = place
        .start(&["--config", &settings, "--id", "node-4", "--join", &peer, "--auth", "enforce"]);
    eventually("the node is replaced", Duration::from_secs(120), || async {
        let replace = "cluster apply --replace node-1=node-4 --dead node-1 --yes --wait";
        command(replace).await.status.success()
    })
    .await;
    eventually("invitations work again", Duration::from_secs(60), || async {
        let output = command("cluster invite node-5").await;
        output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("warning")
    })
    .await;
}

/// The status and the text of the response to a GET without a token. `None` without a response.
async fn get(client: &reqwest::Client, url: &str) -> Option<(u16, String)> {
    let response = client.get(url).send().await.ok()?;
    Some((response.status().as_u16(), response.text().await.ok()?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invited_node_enforces_tokens_like_its_cluster() {
    let secured = Secured::start(1, "auth = \"enforce\"\n").await;
    let invitation = invite(&secured, "node-2").await;
    let place = Place::new(secured.cluster.folder(), "second");
    let _process = place.start(&["--invitation", invitation.to_str().expect("UTF-8")]);
    let url = |path| format!("https://{}{path}", place.http.address());
    eventually("the invited node serves", Duration::from_secs(120), || async {
        get(&secured.client, &url("/readyz")).await.is_some_and(|(status, _)| status == 200)
    })
    .await;
    let (status, text) = get(&secured.client, &url("/v1/kv/users/ada")).await.expect("it serves");
    assert_eq!(status, 401, "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_tls_only_a_node_with_the_secret_joins_where_tokens_are_enforced() {
    let mut cluster = Cluster::planned(1, GUARDED);
    cluster.launch(0);
    cluster.wait_node_ready(0).await;
    let peer = cluster.nodes[0].peer.address().to_string();
    let client =
        reqwest::Client::builder().tls_backend_preconfigured(starling_tls::trust::anybody());
    let client = client.no_proxy().build().expect("a client");
    for (name, secret, readiness) in [
        ("none", "", "needs credentials"),
        ("placeholder", "replace-me: 16 bytes or more", "needs credentials"),
        ("wrong", "the secret of a stranger", "has not proved"),
        ("right", "the secret of a test", "\"ready\""),
    ] {
        let place = Place::new(cluster.folder(), name);
        let settings = place.folder.join("settings.toml");
        fs::write(&settings, format!("cluster.secret = {secret:?}")).expect("written");
        let settings = settings.to_str().expect("UTF-8");
        let _process =
            place.start(&["--config", settings, "--id", name, "--join", &peer, "--auto-join"]);
        let url = |path| format!("http://{}{path}", place.http.address());
        eventually(readiness, Duration::from_secs(120), || async {
            get(&client, &url("/readyz")).await.is_some_and(|(_, text)| text.contains(readiness))
        })
        .await;
        let (status, text) = get(&client, &url("/v1/kv/users/ada")).await.expect("it responds");
        assert_eq!(status, if name == "right" { 401 } else { 503 }, "{name}: {text}");
    }
}
