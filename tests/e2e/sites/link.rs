//! TCP proxies between sites, which a test can cut or stall.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::Cluster;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LinkState {
    #[default]
    Open,
    Stalled,
    Cut,
}

#[derive(Default)]
pub(super) struct Link {
    state: watch::Sender<LinkState>,
    proxies: JoinSet<()>,
}

impl Link {
    /// Returns the address of a new proxy for each node.
    pub(super) async fn to(&mut self, site: &Cluster) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for node in site.http_all() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
            addresses.push(listener.local_addr().expect("it is bound"));
            let state = self.state.subscribe();
            self.proxies.spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(forward(client, node, state.clone()));
                }
            });
        }
        addresses
    }

    /// Closes all connections, and each new one.
    pub(super) fn cut(&self) {
        self.state.send_replace(LinkState::Cut);
    }

    /// Delays all bytes, and keeps the connections open.
    pub(super) fn stall(&self) {
        self.state.send_replace(LinkState::Stalled);
    }

    pub(super) fn restore(&self) {
        self.state.send_replace(LinkState::Open);
    }
}

async fn forward(mut client: TcpStream, node: SocketAddr, mut state: watch::Receiver<LinkState>) {
    let mut copy =
        pin!(async { copy_bidirectional(&mut client, &mut TcpStream::connect(node).await?).await });
    while state
        .wait_for(|it| *it != LinkState::Stalled)
        .await
        .is_ok_and(|it| *it == LinkState::Open)
    {
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            _ = &mut copy => return,
        }
    }
}
