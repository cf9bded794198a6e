//! The load generator's TLS settings and credentials.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use starling_tls::Stream;

/// The default is anonymous access without TLS.
#[derive(Clone, Default)]
pub struct Access {
    /// The trusted certificate authorities and the client certificate. `None` disables TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// The name in the certificate of each node.
    pub names: BTreeMap<SocketAddr, ServerName<'static>>,
    /// The value of the header `Authorization`.
    pub authorization: Option<String>,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("has_tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}

impl Access {
    /// Connects to a node, with TLS if it is configured.
    ///
    /// # Errors
    /// The connection failed, or the node's certificate is invalid.
    pub async fn connect(&self, node: SocketAddr) -> io::Result<Stream> {
        let stream = TcpStream::connect(node).await?;
        stream.set_nodelay(true)?;
        let Some(config) = &self.tls else { return Ok(Stream::Plain(stream)) };
        let address = || ServerName::IpAddress(node.ip().into());
        let name = self.names.get(&node).cloned().unwrap_or_else(address);
        let stream = TlsConnector::from(Arc::clone(config)).connect(name, stream).await?;
        Ok(Stream::Dialled(Box::new(stream)))
    }
}
