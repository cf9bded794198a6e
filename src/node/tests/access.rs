//! The validity and revocation of access tokens in whole clusters.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::world::{World, address, id};
use crate::AdminFile;
use crate::operation::{
    CallerError, ChangeRequest, Grant, JoinRequest, MadeToken, NewToken, Proof, Service,
    TopologyError,
};
use starling_config::{Secret, Settings};
use starling_protocol::bearer::{AdminToken, BearerToken, SECRET_BYTES};
use starling_protocol::cluster::TokenError;
use starling_storage::BoxFuture;
use starling_types::{AuthMode, CallerName, ClientCertificate, Serial, TokenId};

/// A node's admin token file. Its first token is always the same, as if the file survived restarts.
struct File {
    node: usize,
    present: Mutex<(u8, bool)>,
}

/// A node's admin token; `time` is its generation.
fn own(node: usize, time: u8) -> BearerToken {
    BearerToken::new(TokenId::new(node as u64 * 100 + u64::from(time)), [time; SECRET_BYTES])
}

impl AdminFile for File {
    fn token(&self) -> AdminToken {
        own(self.node, self.present.lock().0).as_admin()
    }

    fn is_new(&self) -> bool {
        self.present.lock().1
    }

    fn renew(&self) -> BoxFuture<'_, io::Result<AdminToken>> {
        let mut present = self.present.lock();
        *present = (present.0 + 1, true);
        Box::pin(std::future::ready(Ok(own(self.node, present.0).as_admin())))
    }
}

/// The admin token file of a test node. It exists only if authentication is enforced, so other tests are unaffected.
pub(super) fn admin_file(node: usize, auth: Option<AuthMode>) -> Option<Arc<dyn AdminFile>> {
    let file = || Arc::new(File { node, present: Mutex::new((1, false)) }) as Arc<dyn AdminFile>;
    (auth == Some(AuthMode::Enforce)).then(file)
}

pub(super) fn give_secret(settings: &mut Settings) {
    settings.cluster_secrets = vec![Some(Secret::new("the secret of a test".into()))];
}

pub(super) fn guarded(size: usize) -> World {
    World::new(size)
        .configure(|settings| settings.auth = Some(AuthMode::Enforce))
        .configure(give_secret)
}

fn new_token(name: &str) -> NewToken {
    let name = CallerName::new(name).expect("valid");
    NewToken {
        limits: <_>::default(),
        certificate: Some(name.clone()),
        name,
        grant: Grant::all(),
        expires_ms: None,
    }
}

async fn make(world: &World, through: usize, new: NewToken) -> BearerToken {
    let made: MadeToken = world.member(through).node.create_token(new).await.expect("made");
    made.token
}

fn identify(world: &World, i: usize, token: &BearerToken) -> Result<String, CallerError> {
    let caller = world.member(i).node.identify(Proof::Token(token));
    caller.map(|caller| caller.entry.name())
}

#[tokio::test(start_paused = true)]
async fn admin_tokens_are_shared_with_the_feature_level_without_an_extra_epoch() {
    let with = guarded(3).started().await;
    let without = World::new(3).started().await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(with.state(1).epoch, without.state(1).epoch);
    assert_eq!(without.state(1).features.tokens().iter().count(), 0);
    for node in 1..=3 {
        for i in 1..=3 {
            let name = format!("admin-token of node-{node}");
            assert_eq!(identify(&with, i, &own(node, 1)), Ok(name));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_works_everywhere_at_once_and_is_refused_everywhere_at_once() {
    let mut world = guarded(3).started().await;
    let token = make(&world, 1, new_token("ada")).await;
    let certificate =
        ClientCertificate { name: "ada".into(), serial: Serial::new("1").expect("it is") };
    for i in 1..=3 {
        assert_eq!(identify(&world, i, &token), Ok("ada".into()));
        let by_certificate = world.member(i).node.identify(Proof::Certificate(&certificate));
        assert!(by_certificate.is_ok_and(|caller| caller.by_certificate));
    }
    let forged = BearerToken::new(token.id(), [9; SECRET_BYTES]);
    assert_eq!(identify(&world, 2, &forged), Err(CallerError::Unknown(token.id())));
    make(&world, 3, new_token("ada")).await;
    let again = world.member(2).node.create_token(new_token("ada")).await.expect_err("taken");
    assert!(matches!(again, TopologyError::Token(TokenError::NameTaken(_))), "{again}");

    // A node that was down during the revocation must not rely on its outdated tokens.
    world.stop(3).await;
    world.settle().await;
    world.member(2).node.revoke_token(token.id()).await.expect("revoked");
    let unknown = Err(CallerError::Unknown(token.id()));
    assert_eq!([1, 2].map(|i| identify(&world, i, &token)), [unknown.clone(), unknown.clone()]);
    world.start(&[3]).await;
    assert_eq!(identify(&world, 3, &token), unknown);
    let twice = world.member(1).node.revoke_token(token.id()).await.expect_err("gone");
    assert!(matches!(twice, TopologyError::Token(TokenError::Unknown(_))), "{twice}");
}

#[tokio::test(start_paused = true)]
async fn an_expired_token_is_distinguished_from_an_unknown_one() {
    let world = guarded(1).started().await;
    let expires_ms = Some(world.member(1).node.wall_ms() + 10_000);
    let token = make(&world, 1, NewToken { expires_ms, ..new_token("ci") }).await;
    assert!(identify(&world, 1, &token).is_ok());
    tokio::time::sleep(Duration::from_secs(11)).await;
    let expired = identify(&world, 1, &token).expect_err("too late");
    assert!(matches!(&expired, CallerError::Expired(id, _) if *id == token.id()), "{expired}");
}

#[tokio::test(start_paused = true)]
async fn a_revoked_token_of_a_node_is_replaced_by_a_new_one() {
    let world = guarded(2).started().await;
    world.member(1).node.revoke_token(own(2, 1).id()).await.expect("revoked");
    let is_renewed = |world: &World| identify(world, 1, &own(2, 2)).is_ok();
    world.within(10, "node 2 has a new one", is_renewed).await;
    assert!(identify(&world, 1, &own(2, 1)).is_err());
}

#[tokio::test(start_paused = true)]
async fn an_admin_token_joins_and_leaves_the_cluster_with_its_node() {
    let mut world = guarded(3).started().await;
    world.start_candidate(4, false).await;
    world.settle().await;
    let join =
        JoinRequest { id: id(4), peer: Some(address(4).to_string()), zone: None, weight: None };
    let change = ChangeRequest { join: vec![join], ..<_>::default() };
    world.change(1, change).await.expect("it fits");
    assert!(identify(&world, 1, &own(4, 1)).is_ok(), "at once");
    world.settled(60).await;
    world.change(1, ChangeRequest { leave: [id(4)].into(), ..<_>::default() }).await.expect("fits");
    world.settled(60).await;
    assert!(identify(&world, 1, &own(4, 1)).is_err());
    assert!(identify(&world, 1, &own(3, 1)).is_ok());
}
