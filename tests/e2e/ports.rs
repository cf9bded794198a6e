//! Reserves TCP ports for nodes. The ports lie below the ephemeral range, so no outgoing connection takes the port of a
//! stopped node. A test reserves a port by binding the UDP port with the same number, which works across processes.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

const LOWEST: u32 = 20_000;
const COUNT: u32 = 12_000;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// A port that is reserved until dropped.
#[derive(Debug)]
pub(crate) struct Port {
    number: u16,
    _reserved: UdpSocket,
}

impl Port {
    /// Reserves any free port.
    pub(crate) fn any() -> Self {
        let port = (0..COUNT).find_map(|_| Self::reserve(candidate()));
        port.expect("a free port")
    }

    /// Free ports at these offsets from a common base.
    pub(crate) fn row(offsets: &[u16]) -> Vec<Self> {
        let row = (0..COUNT).find_map(|_| {
            let base = candidate();
            offsets.iter().map(|offset| Self::reserve(base + offset)).collect::<Option<Vec<_>>>()
        });
        row.expect("a row of free ports")
    }

    /// The port with this number, as soon as no other test has it.
    pub(crate) async fn numbered(number: u16) -> Self {
        let deadline = Instant::now() + Duration::from_secs(180);
        loop {
            if let Some(port) = Self::reserve(number) {
                return port;
            }
            assert!(Instant::now() < deadline, "port {number} is in use, and this test needs it");
            sleep(Duration::from_millis(100)).await;
        }
    }

    fn reserve(number: u16) -> Option<Self> {
        let reserved = UdpSocket::bind((Ipv4Addr::LOCALHOST, number)).ok()?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, number)).ok()?;
        Some(Self { number, _reserved: reserved })
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }

    pub(crate) fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.number).into()
    }
}

/// Each process starts at a different port, so collisions are rare.
fn candidate() -> u16 {
    let start = std::process::id().wrapping_mul(7_919);
    let step = NEXT.fetch_add(1, Ordering::Relaxed).wrapping_mul(31);
    (LOWEST + start.wrapping_add(step) % COUNT) as u16
}
