//! Slow name look-ups, and names whose addresses change.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, mpsc as blocking};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{HELD, LONG, Node, call, eventually, spawned};
use crate::http::names::Names;
use crate::http::{HttpOptions, HttpTransport, takes_connections};
use crate::{BreakReason, CallError, NotSentReason, PeerAddress, Transport};

const HOME: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// A resolver whose results the test supplies. Once it is dropped, every look-up fails.
struct Resolver {
    asked: mpsc::UnboundedReceiver<String>,
    answers: blocking::Sender<IpAddr>,
}

impl Resolver {
    fn new() -> (Self, Names) {
        let (asks, asked) = mpsc::unbounded_channel();
        let (answers, answered) = blocking::channel();
        let answered = Mutex::new(answered);
        let names = Names::new(move |host| {
            // Tests that ignore look-ups have dropped the receiver.
            drop(asks.send(host.to_owned()));
            let answer = answered.lock().recv();
            answer.map(|address| vec![address]).map_err(io::Error::other)
        });
        (Self { asked, answers }, names)
    }

    async fn asked(&mut self) -> String {
        timeout(LONG, self.asked.recv()).await.expect("no hang").expect("the names live")
    }

    fn answer(&self, address: IpAddr) {
        self.answers.send(address).expect("the names live");
    }
}

fn transport(names: Names) -> HttpTransport {
    let connect_timeout = Duration::from_millis(200);
    HttpTransport::with_names(HttpOptions { connect_timeout, ..HttpOptions::default() }, 1, names)
}

fn named(port: u16) -> PeerAddress {
    PeerAddress::new(&format!("peer.test:{port}")).expect("valid")
}

/// Calls until it succeeds: the first attempts may fail while a connection is made.
async fn reaches(transport: &HttpTransport, to: &PeerAddress) {
    let calling = async {
        while call(transport, to, "x").await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LONG, calling).await.expect("it is reached");
}

#[tokio::test]
async fn a_look_up_does_not_count_against_the_connect_timeout() {
    let (mut resolver, names) = Resolver::new();
    let node = Node::new();
    let transport = transport(names);
    let address = named(node.socket.port());
    let unresolved = Err(CallError::NotSent(NotSentReason::Unresolved));
    for attempt in 0..3 {
        assert_eq!(call(&transport, &address, "x").await, unresolved, "attempt {attempt}");
    }
    assert_eq!(resolver.asked().await, "peer.test");
    resolver.answer(HOME);
    reaches(&transport, &address).await;
}

#[tokio::test]
async fn concurrent_callers_share_one_look_up() {
    let (mut resolver, names) = Resolver::new();
    let first = Node::new();
    let second = Node::new();
    let transport = transport(names);
    let peers = [named(first.socket.port()), named(second.socket.port())];
    for peer in &peers {
        assert!(call(&transport, peer, "x").await.is_err());
    }
    resolver.asked().await;
    assert!(resolver.asked.try_recv().is_err(), "for two peers on one host");
    resolver.answer(HOME);
    for peer in &peers {
        reaches(&transport, peer).await;
    }
}

#[tokio::test]
async fn a_name_that_is_not_found_is_looked_up_again() {
    let (mut resolver, names) = Resolver::new();
    let node = Node::new();
    let transport = transport(names);
    let address = named(node.socket.port());
    let (answers, _) = blocking::channel();
    let lost = std::mem::replace(&mut resolver.answers, answers);
    let first = spawned(&transport, &address, "x");
    resolver.asked().await;
    drop(lost);
    assert!(first.await.expect("no panic").is_err_and(CallError::is_not_sent));
    assert!(call(&transport, &address, "x").await.is_err());
    assert_eq!(resolver.asked().await, "peer.test");
}

/// Simulates a firewall that drops packets to one of a node's addresses.
#[tokio::test]
async fn an_address_that_is_silent_does_not_hide_the_next_one() {
    let node = Node::new();
    let silent = TcpSocket::new_v4().expect("a socket");
    silent.bind((ELSEWHERE, node.socket.port()).into()).expect("free there");
    let _silent = silent.listen(1).expect("it listens");
    // A socket with a full backlog ignores new connections.
    let mut waiting = Vec::new();
    let connecting = || TcpStream::connect((ELSEWHERE, node.socket.port()));
    while let Ok(stream) = timeout(Duration::from_millis(200), connecting()).await {
        waiting.push(stream);
    }
    let names = Names::new(|_| Ok(vec![ELSEWHERE, HOME]));
    let transport = HttpTransport::with_names(HttpOptions::default(), 1, names);
    reaches(&transport, &named(node.socket.port())).await;
}

#[tokio::test]
async fn a_known_peer_is_connected_to_while_its_name_is_looked_up() {
    let (mut resolver, names) = Resolver::new();
    let node = Node::new();
    let transport = transport(names);
    let address = named(node.socket.port());
    resolver.answer(HOME);
    reaches(&transport, &address).await;
    resolver.asked().await;
    let node = restarted(node).await;
    reaches(&transport, &address).await;
    resolver.asked().await;
    resolver.answer(HOME);
    let held = spawned(&transport, &address, HELD);
    node.event().await;
    node.echo.gate.add_permits(1);
    assert!(held.await.expect("no panic").is_ok(), "the connection stays");
}

#[tokio::test]
async fn a_moved_peer_is_followed_even_if_its_old_address_responds() {
    let (mut resolver, names) = Resolver::new();
    let node = Node::new();
    let port = node.socket.port();
    let transport = transport(names);
    let address = named(port);
    let moved = Node::on(SocketAddr::new(ELSEWHERE, port), HttpOptions::default());
    let moved = moved.expect("the port is free on both loopback addresses");
    resolver.answer(HOME);
    reaches(&transport, &address).await;
    resolver.asked().await;
    let stranger = restarted(node).await;
    reaches(&transport, &address).await;
    let misled = spawned(&transport, &address, HELD);
    stranger.event().await;
    resolver.asked().await;
    resolver.answer(ELSEWHERE);
    let broken = Err(CallError::Broken(BreakReason::Closed));
    assert_eq!(misled.await.expect("no panic"), broken);
    reaches(&transport, &address).await;
    let held = spawned(&transport, &address, HELD);
    moved.event().await;
    moved.echo.gate.add_permits(1);
    assert!(held.await.expect("no panic").is_ok());
}

/// Simulates a container restart: the name does not resolve for a while, and another container gets its address.
#[tokio::test]
async fn a_moved_peer_is_followed_after_failed_look_ups() {
    let node = Node::new();
    let port = node.socket.port();
    let leads_to = Arc::new(Mutex::new(Some(HOME)));
    let names = Names::new({
        let leads_to = Arc::clone(&leads_to);
        move |_| {
            let found = *leads_to.lock();
            found.map(|address| vec![address]).ok_or_else(|| io::ErrorKind::NotFound.into())
        }
    });
    let transport = transport(names);
    let address = named(port);
    reaches(&transport, &address).await;
    *leads_to.lock() = None;
    let stranger = restarted(node).await;
    reaches(&transport, &address).await;
    let misled = spawned(&transport, &address, HELD);
    stranger.event().await;
    let moved = Node::on(SocketAddr::new(ELSEWHERE, port), HttpOptions::default());
    let _moved = moved.expect("the port is free on both loopback addresses");
    *leads_to.lock() = Some(ELSEWHERE);
    let broken = Err(CallError::Broken(BreakReason::Closed));
    assert_eq!(misled.await.expect("no panic"), broken);
    reaches(&transport, &address).await;
}

/// Another process at the same address.
async fn restarted(node: Node) -> Node {
    let socket = node.socket;
    drop(node);
    let mut reborn = None;
    eventually("the port is free", || {
        reborn = Node::on(socket, HttpOptions::default()).ok();
        reborn.is_some()
    })
    .await;
    reborn.expect("it listens")
}

#[tokio::test]
async fn a_name_for_several_nodes_stands_for_all_their_addresses() {
    let several = transport(Names::new(|_| Ok(vec![HOME, ELSEWHERE])));
    let places = ["127.0.0.1:9", "127.0.0.2:9"].map(|text| PeerAddress::new(text).expect("valid"));
    assert_eq!(several.places_of(&named(9)).await, places);
    let one = transport(Names::new(|_| Ok(vec![HOME])));
    assert_eq!(one.places_of(&named(9)).await, [named(9)]);
}

#[tokio::test]
async fn probing_for_other_nodes_skips_the_own_address() {
    let node = Node::with(HttpOptions::default());
    let everywhere = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), node.socket.port());
    for (own, is_other) in
        [(node.socket, false), (everywhere, false), (SocketAddr::new(HOME, 1), true)]
    {
        assert_eq!(takes_connections(&node.address, own, LONG).await, is_other, "{own}");
    }
}
