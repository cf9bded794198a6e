//! The port for clients, with TLS or without: from a new connection to one that can carry requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};

use super::connection::say_goodbye;
use starling_tls::{Credentials, Newcomer, Opening, Stream, Visitor, opening};

/// How long a client that speaks no TLS has to read why it gets no answer.
const LINGER: Duration = Duration::from_millis(500);

/// The answer to a request that came without TLS. It is no problem document: whoever reads it is a person who has
/// typed the address.
const SAY_HTTPS: &str = "HTTP/1.1 400 Bad Request\r\n\
    content-type: text/plain; charset=utf-8\r\n\
    connection: close\r\n\
    content-length: 54\r\n\r\n\
    This port speaks TLS: begin the address with https://\n";

/// The port, open but not served yet.
#[derive(Debug)]
pub struct Port {
    pub(super) listener: TcpListener,
    pub(super) credentials: Option<Arc<Credentials>>,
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
pub(super) enum Opened {
    /// Without TLS. If it is a newcomer, it is one until its first request.
    Plain(TcpStream, Option<Newcomer>),
    /// With TLS.
    Secured(Stream, Option<Visitor>),
}

/// Waits until a client has said how it speaks, and does the handshake if it is TLS. `None`: it did not in time,
/// broke off, or speaks no TLS where it has to.
pub(super) async fn open(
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
    fn the_answer_has_the_length_that_it_tells() {
        let (head, body) = SAY_HTTPS.split_once("\r\n\r\n").expect("a head and a body");
        assert!(head.ends_with(&format!("content-length: {}", body.len())), "{}", body.len());
    }
}
