//! The client, and how it is set up.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::calls::scope::Scope;
use crate::network::address::Address;
use crate::network::connector::{Connector, Open, open_tcp};
#[cfg(feature = "tls")]
use crate::network::tls::Trust;
use crate::options::Options;
use crate::sending::Sender;
use crate::sending::nodes::Nodes;
use crate::session::ClientSession;
use crate::{Bucket, Bytes, Error, Format, Json, Level, Request, Stream, Text};

/// The client of a cluster. Use one for the whole program: clones share its connections. It opens at most 32
/// connections, plus one for each running `wait` or `changes`.
#[derive(Clone)]
pub struct Client {
    sender: Arc<Sender>,
    session: Option<Arc<ClientSession>>,
    options: Options,
}

impl Client {
    /// Takes comma-separated node URLs. Connects on the first call.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there is no URL, or one is invalid.
    pub fn new(nodes: impl AsRef<str>) -> Result<Self, Error> {
        Self::builder(nodes).build()
    }

    /// A client with settings of its own: `Client::builder("https://a:7070").token("…").build()?`.
    pub fn builder(nodes: impl AsRef<str>) -> Builder {
        Builder {
            nodes: nodes.as_ref().into(),
            token: None,
            options: Options::default(),
            is_in_order: false,
            open: open_tcp(),
            #[cfg(feature = "tls")]
            trust: Ok(Trust::default()),
        }
    }

    /// Begins a session: a client that reads its own writes, and never reads an older value than it has already seen.
    /// Both guarantees hold for each key, at any consistency level. The session shares this client's connections.
    /// Clones of the session share its session tokens.
    #[must_use]
    pub fn session(&self) -> Self {
        let session = ClientSession::new(self.sender.clone());
        Self { session: Some(Arc::new(session)), ..self.clone() }
    }

    /// Opens a bucket of JSON values.
    pub fn json<T>(&self, name: &str) -> Bucket<Json<T>>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
    {
        self.bucket(name)
    }

    /// Opens a bucket of texts.
    pub fn text(&self, name: &str) -> Bucket<Text> {
        self.bucket(name)
    }

    /// Opens a bucket of bytes.
    pub fn bytes(&self, name: &str) -> Bucket<Bytes> {
        self.bucket(name)
    }

    /// Opens a bucket of values in a format of your own.
    pub fn bucket<F: Format>(&self, name: &str) -> Bucket<F> {
        Bucket::new(self.scope(name))
    }

    /// A request to the rest of the API, such as `db.request("GET", "/v1/cluster").await?.json()`. The path is sent as it
    /// is, and may have a query.
    pub fn request(&self, method: impl AsRef<str>, path: impl Into<String>) -> Request {
        Request::new(self.scope(""), method.as_ref(), path.into())
    }

    fn scope(&self, name: &str) -> Scope {
        Scope {
            sender: self.sender.clone(),
            session: self.session.clone(),
            bucket: name.into(),
            options: self.options,
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

/// The settings of a client.
#[must_use]
pub struct Builder {
    nodes: String,
    token: Option<String>,
    options: Options,
    is_in_order: bool,
    open: Open,
    #[cfg(feature = "tls")]
    trust: Result<Trust, Error>,
}

impl Builder {
    /// Sets the access token. Drops a trailing line break, which tokens read from files often have.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// The timeout of a whole call, including retries and waits: 5 s by default. Buckets and calls can override it.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout;
        self
    }

    /// How many replicas have to respond. Buckets and calls can override it.
    pub fn consistency(mut self, level: Level) -> Self {
        self.options.level = Some(level);
        self
    }

    /// Always uses the first node of the list that responds. The default is round robin.
    pub fn in_order(mut self) -> Self {
        self.is_in_order = true;
        self
    }

    /// Trusts only the certificate authorities in a PEM file, instead of the system's.
    #[cfg(feature = "tls")]
    pub fn ca_file(mut self, file: impl AsRef<std::path::Path>) -> Self {
        self.trust = Trust::read(file.as_ref());
        self
    }

    /// Uses a custom TLS configuration for `https://` addresses, for instance with a client certificate.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: impl Into<Arc<rustls::ClientConfig>>) -> Self {
        self.trust = Ok(Trust::Config(config.into()));
        self
    }

    /// Opens connections with a custom function, for instance through a proxy. The function gets a node's host and
    /// port. The client adds TLS on top.
    pub fn connect_with<F, C, S>(mut self, open: F) -> Self
    where
        F: Fn(&str, u16) -> C + Send + Sync + 'static,
        C: Future<Output = std::io::Result<S>> + Send + 'static,
        S: Stream + 'static,
    {
        self.open = Box::new(move |host, port| {
            let opening = open(host, port);
            Box::pin(async { Ok(Box::new(opening.await?) as Box<dyn Stream>) })
        });
        self
    }

    /// Builds the client. It connects on the first call.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a setting is wrong.
    pub fn build(self) -> Result<Client, Error> {
        let addresses = Address::parse_all(&self.nodes)?;
        self.options.deadline()?;
        let mut headers = HeaderMap::new();
        headers.insert(USER_AGENT, HeaderValue::from_static("starling-rust"));
        if let Some(token) = &self.token {
            headers.insert(AUTHORIZATION, bearer(token)?);
        }
        let has_tls = addresses.iter().any(|address| address.is_tls);
        #[cfg(not(feature = "tls"))]
        if has_tls {
            let why = "https:// needs the feature `tls` of starling-client";
            return Err(Error::Invalid(why.into()));
        }
        let connector = Connector {
            open: self.open,
            // Loading certificate authorities is slow, so skip it without TLS.
            #[cfg(feature = "tls")]
            tls: if has_tls { Some(self.trust?.connector()?) } else { None },
        };
        let nodes = Nodes::new(addresses, self.is_in_order);
        let sender = Sender::new(nodes, connector, headers);
        Ok(Client { sender: Arc::new(sender), session: None, options: self.options })
    }
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let token = token.trim_end_matches(['\r', '\n']);
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let header = HeaderValue::try_from(format!("Bearer {token}"));
    let Some(mut header) = header.ok().filter(|_| is_token) else {
        let why = "the token is empty, or has invalid characters, such as spaces";
        return Err(Error::Invalid(why.into()));
    };
    header.set_sensitive(true);
    Ok(header)
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
