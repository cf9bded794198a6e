//! Opens connections.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::io::{AsyncRead, AsyncWrite};
use tower_service::Service as _;

use super::address::Address;
use crate::Silence;

/// The timeout for opening a connection. A machine that is down never responds, so without this limit a call with a
/// long timeout would be slow to try the next node.
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// A byte stream, such as a [`tokio::net::TcpStream`].
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + ?Sized> Stream for S {}

pub(crate) type Opening = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

/// Opens a connection to a host and a port.
pub(crate) type Open = Box<dyn Fn(&str, u16) -> Opening + Send + Sync>;

pub(crate) struct Connector {
    pub(crate) open: Open,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<tokio_rustls::TlsConnector>,
}

impl Connector {
    /// Connects to a node, with TLS if its address requires it.
    pub(crate) async fn connect(&self, to: &Address) -> Result<Box<dyn Stream>, Silence> {
        let stream = (self.open)(&to.host, to.port).await;
        let stream = stream.map_err(|error| Silence::unreached(innermost(&error)))?;
        #[cfg(feature = "tls")]
        if let Some(tls) = self.tls.as_ref().filter(|_| to.is_tls) {
            return super::tls::connect(tls, &to.host, stream).await;
        }
        Ok(stream)
    }
}

/// Opens TCP connections. If a host's IPv6 addresses don't respond, falls back quickly to its IPv4 addresses.
pub(crate) fn open_tcp() -> Open {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIME));
    Box::new(move |host, port| {
        let host = if host.contains(':') { format!("[{host}]") } else { host.into() };
        let mut connector = connector.clone();
        Box::pin(async move {
            let to: Uri = format!("http://{host}:{port}").parse().map_err(io::Error::other)?;
            let stream = connector.call(to).await.map_err(io::Error::other)?;
            Ok(Box::new(stream.into_inner()) as Box<dyn Stream>)
        })
    })
}

/// Returns the root cause, which is the most specific.
pub(crate) fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
