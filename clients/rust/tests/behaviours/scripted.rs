//! Runs the behaviours against scripted servers.

use std::io;
use std::sync::Arc;

use serde_json::{Value, json};
use starling_client::{Bucket, Builder, Client, Json, Stream};
use tokio::io::duplex;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime;

use crate::cluster::Cluster;
use crate::player::{Player, behaviours, with_options};
use crate::servers::{Script, serve};
use crate::views::{Held, duration, greatest, ttl};

/// Plays a behaviour with a client. Returns any mismatch as an error.
pub(crate) async fn play(
    behaviour: &Value,
    client: Builder,
    bucket_name: &str,
    (script, cluster): (Arc<Script>, Option<Arc<Cluster>>),
) -> Result<(), String> {
    let mut builder = with_options!(client, json!({"options": behaviour["client"]}));
    if let Some(token) = behaviour["client"]["token"].as_str() {
        builder = builder.token(token);
    }
    let client = builder.build().map_err(|error| error.to_string())?;
    let client = if behaviour["client"]["session"] == true { client.session() } else { client };
    let options = &behaviour["bucket"];
    let steps = &behaviour["steps"];
    let stage = (script, cluster);
    match options["holds"].as_str().unwrap_or("json") {
        "text" => {
            play_with(client.text(bucket_name), options, client, bucket_name, stage, steps).await
        }
        "bytes" => {
            play_with(client.bytes(bucket_name), options, client, bucket_name, stage, steps).await
        }
        _ => {
            let mut bucket: Bucket<Json<Value>> = client.json(bucket_name);
            if let Some(value) = options.get("default") {
                bucket = bucket.default(value.clone());
            }
            if options["merge"] == "greatest" {
                bucket = bucket.merge(greatest);
            }
            play_with(bucket, options, client, bucket_name, stage, steps).await
        }
    }
}

async fn play_with<F: Held>(
    bucket: Bucket<F>,
    options: &Value,
    client: Client,
    name: &str,
    (script, cluster): (Arc<Script>, Option<Arc<Cluster>>),
    steps: &Value,
) -> Result<(), String> {
    let mut bucket = with_options!(bucket, json!({"options": options}));
    if let Some(ttl) = ttl(&options["ttl"]) {
        bucket = bucket.ttl(ttl);
    }
    Player::new(client, (bucket, name), script, cluster).play(steps, false).await
}

/// Plays all behaviours that are chosen, each in a runtime of its own.
fn play_all<P: Future<Output = Result<(), String>>>(
    is_chosen: impl Fn(&Value) -> bool,
    clock_is_paused: bool,
    play: impl Fn(Value) -> P,
) {
    let mut wrong = Vec::new();
    let mut played = 0;
    for (name, behaviour) in behaviours("scripted") {
        if !is_chosen(&behaviour) {
            continue;
        }
        let mut runtime = runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(clock_is_paused).build().unwrap();
        if let Err(why) = runtime.block_on(play(behaviour)) {
            wrong.push(format!("{name}\n  {why}\n"));
        }
        played += 1;
    }
    assert!(wrong.is_empty(), "{} of {played} are wrong:\n\n{}", wrong.len(), wrong.join("\n"));
    assert!(played > 20, "only {played} behaviours were played");
}

fn bucket_name(behaviour: &Value) -> &str {
    behaviour["bucket"]["name"].as_str().unwrap_or("carts")
}

/// Returns for each node whether it is up.
fn nodes_of(behaviour: &Value) -> Vec<bool> {
    let nodes = behaviour["nodes"].as_array();
    nodes.map_or_else(|| vec![true], |nodes| nodes.iter().map(|node| node == "up").collect())
}

/// Runs in memory with a virtual clock, so all times are exact.
#[test]
fn all_behaviours_hold() {
    play_all(
        |_| true,
        true,
        |behaviour| async move {
            let script = Arc::new(Script::default());
            let nodes = nodes_of(&behaviour);
            let urls: Vec<_> =
                (1..=nodes.len()).map(|node| format!("http://node:{node}")).collect();
            let servers = script.clone();
            let client = Client::builder(urls.join(",")).connect_with(move |_, port| {
                let node = usize::from(port);
                let script = servers.clone();
                let is_up = nodes[node - 1];
                async move {
                    if !is_up {
                        return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
                    }
                    let (near, far) = duplex(1 << 16);
                    tokio::spawn(serve(far, node, script));
                    Ok(near)
                }
            });
            play(&behaviour, client, bucket_name(&behaviour), (script, None)).await
        },
    );
}

/// Whether the behaviour depends on timing, which is unreliable on a busy machine.
fn has_times(behaviour: &Value) -> bool {
    let text = behaviour["steps"].to_string();
    let words = ["\"pause\"", "\"within\"", "\"at_least\"", "\"silent\"", "\"slow\"", "\"after\""];
    words.iter().any(|word| text.contains(word))
}

#[test]
fn behaviours_hold_on_real_sockets() {
    play_all(
        |behaviour| !has_times(behaviour),
        false,
        |behaviour| async move {
            let script = Arc::new(Script::default());
            let mut urls = Vec::new();
            let mut closed = Vec::new();
            for (index, is_up) in nodes_of(&behaviour).into_iter().enumerate() {
                if !is_up {
                    // Bound but not listening: nobody else can get the port, and connections are refused.
                    let socket = TcpSocket::new_v4().unwrap();
                    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
                    urls.push(format!("http://{}", socket.local_addr().unwrap()));
                    closed.push(socket);
                    continue;
                }
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                urls.push(format!("http://{}", listener.local_addr().unwrap()));
                tokio::spawn(listen(listener, index + 1, script.clone()));
            }
            let client = Client::builder(urls.join(","));
            play(&behaviour, client, bucket_name(&behaviour), (script, None)).await
        },
    );
}

async fn listen(listener: TcpListener, node: usize, script: Arc<Script>) {
    while let Ok((stream, _)) = listener.accept().await {
        let _ = stream.set_nodelay(true);
        tokio::spawn(serve(Box::new(stream) as Box<dyn Stream>, node, script.clone()));
    }
}
