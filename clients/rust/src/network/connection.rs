//! One connection to a node.
//!
//! The connection has no background task, and is polled only during a request. So dropping the connection closes it at
//! once. It also spawns nothing on the runtime, which only has to provide working sockets.

use std::future::poll_fn;
use std::pin::{Pin, pin};

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use super::connector::{Stream, innermost};
use crate::{Answer, Silence};

type Driver = http1::Connection<TokioIo<Box<dyn Stream>>, Full<Bytes>>;

pub(crate) struct Connection {
    requests: http1::SendRequest<Full<Bytes>>,
    /// `None` once it is closed.
    driver: Option<Driver>,
}

/// The failure of a request that got no response.
pub(crate) struct Broken {
    pub(crate) silence: Silence,
    /// Whether the node may have got the request.
    pub(crate) was_sent: bool,
}

impl Broken {
    fn by(error: &hyper::Error, was_sent: bool) -> Self {
        let reason = Some(innermost(error));
        Self { silence: Silence { was_reached: true, reason, is_untrusted: false }, was_sent }
    }
}

/// An extension of a request: a longer body of its response is not read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimit(pub(crate) u64);

impl Connection {
    pub(crate) async fn new(stream: Box<dyn Stream>) -> Result<Self, Silence> {
        let opened = http1::handshake(TokioIo::new(stream)).await;
        let (requests, driver) = opened.map_err(|error| Silence::unreached(innermost(&error)))?;
        Ok(Self { requests, driver: Some(driver) })
    }

    /// Whether it can take another request.
    pub(crate) fn is_open(&self) -> bool {
        self.driver.is_some() && !self.requests.is_closed()
    }

    /// Sends a request, and reads the whole response.
    pub(crate) async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Answer, Broken> {
        let Self { requests, driver } = self;
        let limit = request.extensions().get::<BodyLimit>().copied();
        let exchange = async {
            requests.ready().await.map_err(|error| Broken::by(&error, false))?;
            let response = requests.try_send_request(request).await.map_err(|mut error| {
                let was_sent = error.take_message().is_none();
                Broken::by(&error.into_error(), was_sent)
            })?;
            let (head, body) = response.into_parts();
            if limit
                .is_some_and(|BodyLimit(most)| hyper::body::Body::size_hint(&body).lower() > most)
            {
                return Ok((head, None));
            }
            Ok((
                head,
                Some(body.collect().await.map_err(|error| Broken::by(&error, true))?.to_bytes()),
            ))
        };
        let mut exchange = pin!(exchange);
        let (head, body) = poll_fn(|context| {
            if driver.as_mut().is_some_and(|driver| Pin::new(driver).poll(context).is_ready()) {
                *driver = None;
            }
            exchange.as_mut().poll(context)
        })
        .await?;
        // The unread body would precede the next response.
        driver.take_if(|_| body.is_none());
        Ok(Answer { status: head.status, headers: head.headers, body: body.unwrap_or_default() })
    }
}
