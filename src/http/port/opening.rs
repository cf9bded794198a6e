//! Serves the client port while the node opens its data, which can take long. `/healthz` is answered as usual. All other
//! requests get `not-ready`, so that clients use another node.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use http::{HeaderValue, Method};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::connection;
use super::handshake as port;
use super::handshake::{Opened, Port};
use super::refusal::{Signature, refusal};
use super::wire::Stream;
use crate::message::answer::{self, Answer};
use crate::message::error::Code;
use crate::message::origin::Origins;
use parking_lot::Mutex;
use starling_api::health::Status;
use starling_node::{Clock, Randomness};
use starling_types::{Epoch, RequestId};

/// How many clients are answered at once. The others wait to be accepted.
const TOGETHER: usize = 64;
/// The timeout for receiving a request, and again for sending the response.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long accepting pauses when it fails.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

const WHY: &str = "the node is opening its data, which takes long only after a crash or a damaged file; ask another \
                   node, or try again later";

/// Answers clients while there is no node yet.
pub struct Opening {
    /// The pages in browsers that may use the API.
    pub origins: Origins,
    /// The source of the `Date` header.
    pub clock: Arc<dyn Clock>,
    /// The source of request ids.
    pub random: Randomness,
    /// Why the data can't be opened just now.
    // The standard lock, because this field is released.
    pub trouble: Mutex<Option<String>>,
}

impl Opening {
    /// From now on, clients are told that the data can't be opened yet, and why.
    pub fn meets_trouble(&self, why: &str) {
        let detail = format!("the node can't open its data yet, and goes on trying: {why}");
        *self.trouble.lock() = Some(detail);
    }

    /// Clears the error, because another attempt to open the data begins.
    pub fn tries_again(&self) {
        *self.trouble.lock() = None;
    }

    /// Why the data can't be opened just now.
    pub fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    /// Responds to the first request of each connection, until this future is dropped.
    pub async fn answer_clients(self: &Arc<Self>, port: &Port) -> Infallible {
        let places = Arc::new(Semaphore::new(TOGETHER));
        loop {
            let place = Arc::clone(&places).acquire_owned().await.expect("it is never closed");
            let Ok((stream, _)) = port.listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let opening = Arc::clone(self);
            let credentials = port.credentials.clone();
            tokio::spawn(async move {
                let _held = place;
                let Some(credentials) = credentials else { return opening.serve(stream).await };
                match port::open(stream, None, &credentials, PATIENCE).await {
                    Some(Opened::Plain(stream, _)) => opening.serve(stream).await,
                    Some(Opened::Secured(stream, _)) => opening.serve(stream).await,
                    None => {}
                }
            });
        }
    }

    async fn serve(&self, stream: impl Stream) {
        let mut stream = BufReader::new(stream);
        let Ok(Ok(came)) = timeout(PATIENCE, stream.fill_buf()).await else { return };
        if !came.is_empty() {
            let answer = connection::encode(&self.answer(came));
            connection::say_goodbye(&mut stream, &answer, PATIENCE).await;
        }
    }

    /// Builds the response from `came`, the first bytes received. That is enough to recognize a health check, which is
    /// short and arrives in one read.
    fn answer(&self, came: &[u8]) -> Answer {
        let mut words = came.split(|byte| matches!(byte, b' ' | b'?'));
        let method = words.next();
        let path = words.next();
        let signature = Signature {
            request_id: &RequestId::from_random(self.random.u128()),
            epoch: Epoch::default(),
            wall_ms: self.clock.wall_ms(),
            origins: &self.origins,
        };
        let is_head = method == Some(Method::HEAD.as_str().as_bytes());
        let mut answer = match path {
            Some(b"/healthz") => {
                let mut healthy = answer::json(&Status { status: "ok".into() });
                healthy.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                signature.sign(&mut healthy, came);
                healthy
            }
            // `/metrics` is refused too: an empty but successful response would make alerts treat the node as running.
            _ => {
                let trouble = self.trouble();
                let why = trouble.as_deref().unwrap_or(WHY);
                refusal(Code::NotReady, why, came, &signature)
            }
        };
        if is_head {
            answer::strip_for_head(&mut answer);
        }
        answer
    }
}
