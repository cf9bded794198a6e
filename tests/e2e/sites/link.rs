//! TCP proxies between sites, which a test can cut.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::Cluster;

#[derive(Default)]
pub struct Link {
    is_cut: watch::Sender<bool>,
    proxies: JoinSet<()>,
}

impl Link {
    /// Returns the address of a new proxy for each node.
    pub async fn to(&mut self, site: &Cluster) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for node in site.http_all() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
            addresses.push(listener.local_addr().expect("it is bound"));
            let is_cut = self.is_cut.subscribe();
            self.proxies.spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(forward(client, node, is_cut.clone()));
                }
            });
        }
        addresses
    }

    /// Closes all connections, and each new one.
    pub fn cut(&self) {
        self.is_cut.send_replace(true);
    }

    pub fn restore(&self) {
        self.is_cut.send_replace(false);
    }
}

async fn forward(mut client: TcpStream, node: SocketAddr, mut is_cut: watch::Receiver<bool>) {
    let copy =
        async { copy_bidirectional(&mut client, &mut TcpStream::connect(node).await?).await };
    tokio::select! {
        biased;
        _ = is_cut.wait_for(|is_cut| *is_cut) => {}
        _ = copy => {}
    }
}
