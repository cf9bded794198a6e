//! The options of every socket between peers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustix::net::sockopt::{
    set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl, set_tcp_nodelay,
};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Connections that wait to be accepted.
const BACKLOG: u32 = 1024;
/// On an idle connection, a vanished peer (power loss, cut cable) is detected after this time plus 3 intervals.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
/// How long a connection may have unacknowledged bytes; by default the kernel would keep it for 15 min.
#[cfg(target_os = "linux")]
const USER_TIMEOUT_MS: u32 = 20_000;

/// Disables Nagle's algorithm, which can delay an exchange by 40 ms, and enables the detection of dead peers.
///
/// # Errors
/// A system call failed.
pub(super) fn configure(stream: &TcpStream) -> io::Result<()> {
    set_tcp_nodelay(stream, true)?;
    set_socket_keepalive(stream, true)?;
    set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(stream, USER_TIMEOUT_MS)?;
    Ok(())
}

/// Starts listening. Connections wait in the backlog until they are accepted.
///
/// # Errors
/// The address is in use, not local or not permitted. The error message includes the address.
pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    bound(address).map_err(|error| {
        io::Error::new(error.kind(), format!("peer address {address} cannot be used: {error}"))
    })
}

fn bound(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Allow reuse of a port in TIME_WAIT, so that a node can restart at once.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
