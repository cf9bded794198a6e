//! Who gets in: inherited `auth`, and the credentials of peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::access::{give_secret, guarded};
use super::world::{World, id};
use crate::operation::Service as _;
use starling_config::Settings;
use starling_peer::messages::{Aside, EnvelopeRef, Refusal, Request, decode_reply, encode_request};
use starling_peer::{Caller, Handler as _};
use starling_protocol::cluster::Guard;
use starling_types::{AuthMode, DataIncarnation, Release};

const ENFORCED: Guard = Guard { auth: Some(AuthMode::Enforce), requires_proof: true };

fn with_auth(auth: Option<AuthMode>) -> impl FnOnce(&mut Settings) {
    move |settings| settings.auth = auth
}

fn take_secret(settings: &mut Settings) {
    settings.cluster_secrets.clear();
}

fn listen_everywhere(settings: &mut Settings) {
    settings.http = ([0, 0, 0, 0], 7070).into();
}

fn guard(world: &World) -> Guard {
    world.state(1).features.guard()
}

async fn restart(world: &mut World, nodes: &[usize]) {
    for node in nodes {
        world.stop(*node).await;
        world.start(&[*node]).await;
        world.settle().await;
    }
    sleep(Duration::from_secs(10)).await;
}

async fn join(world: &mut World, node: usize) {
    world.start_candidate(node, true).await;
    world.within(60, "the node serves", |world| world.serves(node)).await;
    world.settled(120).await;
}

/// The error with which a new node ends instead of joining.
async fn refused_start(world: &mut World, node: usize) -> String {
    world.start_candidate(node, true).await;
    world.crash(node);
    let outcome = world.try_start(&[node]).await.remove(0);
    outcome.expect_err("it must not start").to_string()
}

/// Asks node 1 for the cluster state without a proof, in the name of node 2 with this data directory.
async fn ask_unproven(world: &World, incarnation: DataIncarnation) -> Result<(), Refusal> {
    let envelope = EnvelopeRef {
        from: &id(2),
        incarnation,
        to: None,
        stamp: None,
        timeout_ms: 1_000,
        request_id: &None,
        request: &Request::State,
    };
    let spoken = Release::THIS.messages;
    let request = encode_request(&envelope, spoken.newest(), Aside::default()).expect("encodes");
    let reply = Arc::clone(&world.member(1).node).call(Caller::Unproven, request).await;
    decode_reply(&reply, spoken).expect("decodes").0.map(drop)
}

fn directory_of(world: &World, node: usize) -> DataIncarnation {
    world.state(1).node(&id(node)).expect("a member").incarnation
}

async fn verdict(world: &World) -> String {
    let view = world.member(1).node.overview.cluster_view(None).await.expect("it serves");
    view.verdict.expect("a verdict").sentence
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_inherits_auth_and_keeps_it_without_its_peers() {
    let world = guarded(3).started().await;
    assert_eq!(guard(&world), ENFORCED);
    let mut world = world.configure(with_auth(None)).configure(listen_everywhere);
    join(&mut world, 4).await;
    assert_eq!(world.member(4).node.auth(), AuthMode::Enforce);
    for node in 1..=4 {
        world.stop(node).await;
    }
    world = world.configure(|settings| settings.http = ([127, 0, 0, 1], 7070).into());
    world.launch(4).await;
    assert_eq!(world.member(4).node.auth(), AuthMode::Enforce);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_its_own_laxer_auth_is_reported_and_opens_no_other_node() {
    let mut world = guarded(3).started().await.configure(with_auth(None));
    restart(&mut world, &[1, 2, 3]).await;
    world = world.configure(with_auth(Some(AuthMode::Off)));
    join(&mut world, 4).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(world.member(4).node.auth(), AuthMode::Off);
    assert_eq!(world.member(1).node.auth(), AuthMode::Enforce);
    assert!(verdict(&world).await.contains("Set auth = \"enforce\" on node-4"));

    restart(&mut world, &[1, 2, 3]).await;
    assert_eq!(guard(&world), Guard { auth: Some(AuthMode::Off), requires_proof: false });
}

#[tokio::test(start_paused = true)]
async fn a_default_of_loopback_is_not_inherited_beyond_it() {
    let mut world = World::new(3).started().await.configure(listen_everywhere);
    assert!(refused_start(&mut world, 4).await.contains("--auth enforce"));
    assert_eq!(world.state(1).all_nodes().count(), 3);
    world.stop(3).await;
    let restarted = world.try_start(&[3]).await.remove(0);
    assert!(restarted.is_err_and(|error| error.to_string().contains("--auth enforce")));
}

#[tokio::test(start_paused = true)]
async fn below_level_6_a_node_with_credentials_has_to_name_its_auth() {
    let world = guarded(3).running(Release::PREVIOUS).started().await;
    assert_eq!(guard(&world), Guard::default());
    let mut world = world.running(Release::THIS).configure(with_auth(None));
    assert!(refused_start(&mut world, 4).await.contains("only after the upgrade"));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_credentials_neither_joins_nor_is_served() {
    let world = guarded(3).started().await;
    assert_eq!(ask_unproven(&world, directory_of(&world, 2)).await, Err(Refusal::Unproven));
    let mut world = world.configure(with_auth(Some(AuthMode::Off))).configure(take_secret);
    world.start_candidate(4, true).await;
    sleep(Duration::from_secs(30)).await;
    assert!(world.why_not(4).contains("needs credentials"), "{}", world.why_not(4));
    assert_eq!(world.state(1).all_nodes().count(), 3);

    world.stop(3).await;
    let restarted = world.try_start(&[3]).await.remove(0);
    assert!(restarted.is_err_and(|error| error.to_string().contains("STARLING_CLUSTER_SECRET")));
}

#[tokio::test(start_paused = true)]
async fn level_6_waits_for_all_credentials_and_until_then_only_members_are_served() {
    let world = World::new(3).running(Release::PREVIOUS).started().await;
    let mut world = world.running(Release::THIS).configure(with_auth(Some(AuthMode::Enforce)));
    restart(&mut world, &[1, 2, 3]).await;
    let member = directory_of(&world, 2);
    assert_eq!(ask_unproven(&world, member).await, Ok(()));
    assert_eq!(ask_unproven(&world, DataIncarnation::new(7)).await, Err(Refusal::Unproven));
    assert!(verdict(&world).await.contains("a cluster.secret"));

    world = world.configure(give_secret);
    restart(&mut world, &[1, 2]).await;
    let unfinished = world.member(1).node.finish_upgrade().await.expect_err("node-3 has none");
    assert!(unfinished.to_string().contains("the credentials of"), "{unfinished}");
    restart(&mut world, &[3]).await;
    assert_eq!(world.member(1).node.finish_upgrade().await.expect("finished"), 6);
    assert_eq!(guard(&world), ENFORCED);
    assert_eq!(ask_unproven(&world, member).await, Err(Refusal::Unproven));
}

#[tokio::test(start_paused = true)]
async fn a_running_cluster_moves_to_tokens_one_node_after_the_other() {
    let mut world = World::new(3).started().await.configure(with_auth(Some(AuthMode::Warn)));
    restart(&mut world, &[1, 2, 3]).await;
    world = world.configure(with_auth(Some(AuthMode::Enforce)));
    restart(&mut world, &[1]).await;
    assert_eq!(world.member(2).node.auth(), AuthMode::Warn);
    assert!(verdict(&world).await.contains("on node-2 and node-3"));
    assert_eq!(ask_unproven(&world, DataIncarnation::new(7)).await, Err(Refusal::Unproven));
    restart(&mut world, &[2, 3]).await;
    assert_eq!(guard(&world), Guard { requires_proof: false, ..ENFORCED });

    world = world.configure(give_secret);
    restart(&mut world, &[1, 2, 3]).await;
    assert_eq!(guard(&world), ENFORCED);
    assert!(verdict(&world).await.contains("Nothing to do"));
}
