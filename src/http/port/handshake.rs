//! The client port, and the TLS handshake of new connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};

use super::connection::say_goodbye;
use starling_tls::{Credentials, Newcomer, Opening, Stream, Visitor, opening};

/// How long a TLS port waits for a plain HTTP client to read the error.
const LINGER: Duration = Duration::from_millis(500);

/// The response to a request without TLS. It is plain text instead of a problem document, because the reader is a
/// person who typed the address.
const SAY_HTTPS: &str = "HTTP/1.1 400 Bad Request\r\n\
    content-type: text/plain; charset=utf-8\r\n\
    connection: close\r\n\
    content-length: 54\r\n\r\n\
    This port speaks TLS: begin the address with https://\n";

/// The port, open but not served yet.
#[derive(Debug)]
pub struct Port {
    pub(crate) listener: TcpListener,
    pub(crate) credentials: Option<Arc<Credentials>>,
}

impl Port {
    /// A port that speaks TLS if there are credentials.
    pub const fn new(listener: TcpListener, credentials: Option<Arc<Credentials>>) -> Self {
        Self { listener, credentials }
    }
}

impl From<TcpListener> for Port {
    fn from(listener: TcpListener) -> Self {
        Self::new(listener, None)
    }
}

/// A connection that can carry requests.
pub(crate) enum Opened {
    /// Without TLS. The `Newcomer` keeps the connection counted as new until its first request.
    Plain(TcpStream, Option<Newcomer>),
    /// With TLS.
    Secured(Stream, Option<Visitor>),
}

/// Detects TLS from the client's first bytes, and does the handshake. `None` if the client timed out, disconnected, or
/// did not use TLS although it is required.
pub(crate) async fn open(
    stream: TcpStream,
    newcomer: Option<Newcomer>,
    credentials: &Credentials,
    patience: Duration,
) -> Option<Opened> {
    let deadline = Instant::now() + patience;
    match timeout_at(deadline, opening(&stream)).await {
        Ok(Ok(Opening::Tls)) => {}
        Ok(Ok(Opening::Plain)) if credentials.takes_plain() => {
            newcomer.iter().for_each(Newcomer::is_heard);
            return Some(Opened::Plain(stream, newcomer));
        }
        Ok(Ok(Opening::Plain)) => {
            let mut stream = stream;
            say_goodbye(&mut stream, SAY_HTTPS.as_bytes(), LINGER).await;
            return None;
        }
        Ok(Ok(Opening::Nothing) | Err(_)) | Err(_) => return None,
    }
    match timeout_at(deadline, credentials.accept_client(stream, newcomer)).await {
        Ok(Ok((stream, visitor))) => Some(Opened::Secured(stream, visitor)),
        Ok(Err(error)) => {
            tracing::debug!(%error, "a client's TLS handshake failed");
            None
        }
        Err(_) => {
            tracing::debug!("a client's TLS handshake took too long");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SAY_HTTPS;

    #[test]
    fn the_response_matches_its_content_length() {
        let (head, body) = SAY_HTTPS.split_once("\r\n\r\n").expect("a head and a body");
        assert!(head.ends_with(&format!("content-length: {}", body.len())), "{}", body.len());
    }
}
