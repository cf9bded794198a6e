//! The options of a request for a key, as query parameters or as `Starling-*` headers. An option
//! that comes twice with different values is refused, and so is an unknown one.

use std::borrow::Cow;
use std::num::NonZeroU32;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};

use super::error::{Code, Failure};
use super::headers::{META_PREFIX, PREFIX};
use super::query::{self, keep};
use starling_protocol::document::WriteKind;
use starling_types::{Level, LevelError, Lifespan, duration};

/// The default timeout of a request.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest timeout that a client can ask for.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest that a client can wait for a change. Proxies commonly allow 60 s of silence.
pub const MAX_WAIT: Duration = Duration::from_secs(50);

/// The greatest `max_staleness`: an hour.
const MAX_STALENESS_MS: u64 = 3_600_000;

/// The kind of request that the parameters belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// GET and HEAD.
    Read,
    /// PUT, POST, PATCH and DELETE.
    Write,
    /// A batch of both.
    Batch,
    /// GET of many keys.
    List,
}

/// One option that the client gave.
#[derive(Debug)]
pub struct Given<'a> {
    /// The name that the client used: that of the parameter or of the header.
    pub name: &'static str,
    pub text: Cow<'a, str>,
}

/// A callback for options that are specific to one call. It gets the name, whether the option is a header, and the raw
/// value. Returns false if the option is unknown.
pub type TakeOwn<'o, 'a> = &'o mut dyn FnMut(&str, bool, &'a str) -> Result<bool, Failure>;

/// The two names of each option: as a query parameter, and as a header.
const CONSISTENCY: [&str; 2] = ["consistency", "Starling-Consistency"];
const R: [&str; 2] = ["r", "Starling-R"];
const W: [&str; 2] = ["w", "Starling-W"];
const TIMEOUT: [&str; 2] = ["timeout", "Starling-Timeout"];
const SLOPPY: [&str; 2] = ["sloppy", "Starling-Sloppy"];
const TTL: [&str; 2] = ["ttl", "Starling-Ttl"];
const MAX_STALENESS: [&str; 2] = ["max_staleness", "Starling-Max-Staleness"];

/// All options of a request, not parsed yet.
#[derive(Debug, Default)]
pub struct RawParameters<'a> {
    consistency: Option<Given<'a>>,
    r: Option<Given<'a>>,
    w: Option<Given<'a>>,
    timeout: Option<Given<'a>>,
    sloppy: Option<Given<'a>>,
    ttl: Option<Given<'a>>,
    max_staleness: Option<Given<'a>>,
    session: Option<Given<'a>>,
    version: Option<Cow<'a, str>>,
    yields: Option<Cow<'a, str>>,
    rewrite: Option<Given<'a>>,
    context: Option<&'a str>,
    sender: Option<Given<'a>>,
    meta: Vec<(&'a str, &'a str)>,
    /// Set for a batch, which may have both `r` and `w`.
    is_for_batch: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedOptions {
    /// The level for R or W, if the client named one.
    pub level: Option<Level>,
    /// Whether fallbacks may stand in for replicas, if the client specified it.
    pub sloppy: Option<bool>,
    /// How long the client waits.
    pub timeout: Duration,
}

impl<'a> RawParameters<'a> {
    /// Collects the parameters of a request.
    ///
    /// # Errors
    /// `invalid-parameter`; `invalid-request` for header values that are not UTF-8.
    pub fn collect(
        query: Option<&'a str>,
        headers: &'a HeaderMap,
        kind: Kind,
    ) -> Result<Self, Failure> {
        Self::collect_beside(query, headers, kind, &mut |_, _, _| Ok(false))
    }

    /// Like [`RawParameters::collect`], for a call that has options of its own.
    ///
    /// # Errors
    /// Also the errors of `own`.
    pub fn collect_beside(
        query: Option<&'a str>,
        headers: &'a HeaderMap,
        kind: Kind,
        own: TakeOwn<'_, 'a>,
    ) -> Result<Self, Failure> {
        let mut asked = Self { is_for_batch: kind == Kind::Batch, ..Self::default() };
        for pair in query::raw_pairs(query) {
            let (name, value) = pair?;
            if !own(&name, false, value)? {
                asked.take(&name, query::decode(value)?, kind)?;
            }
        }
        for (name, value) in headers {
            let Some(name) = name.as_str().strip_prefix(PREFIX) else {
                if let Some(name) = name.as_str().strip_prefix("x-starling-") {
                    Self::refuse_x_header(name, value, kind, own)?;
                }
                continue;
            };
            // The request id is checked where it is used: an unusable one is replaced, never refused.
            if name == "request-id" {
                continue;
            }
            let text = std::str::from_utf8(value.as_bytes())
                .map_err(|_| not_utf8(&format!("Starling-{name}")))?;
            if !own(name, true, text)? {
                asked.take_header(name, text, kind)?;
            }
        }
        let of_operations = asked.context.is_some()
            || !asked.meta.is_empty()
            || asked.ttl.is_some()
            || asked.sender.is_some()
            || asked.session.is_some();
        if asked.is_for_batch && of_operations {
            let detail = "contexts, metadata, senders, sessions and ttl belong to the operations of a batch; send them there";
            return Err(Failure::new(Code::InvalidParameter, detail));
        }
        Ok(asked)
    }

    /// Refuses an option that was sent as `X-Starling-*`. Other headers with that prefix pass: a proxy may have set them.
    #[cold]
    fn refuse_x_header(
        name: &'a str,
        value: &'a HeaderValue,
        kind: Kind,
        own: TakeOwn<'_, 'a>,
    ) -> Result<(), Failure> {
        let text = value.to_str().unwrap_or_default();
        if own(name, true, text)? || Self::default().take_header(name, text, kind).is_ok() {
            let detail =
                format!("there is no header X-Starling-{name}; send it as Starling-{name}");
            return Err(Failure::new(Code::InvalidParameter, detail));
        }
        Ok(())
    }

    /// Looks up an option's field in `self`, and its names as a query parameter and as a header.
    fn slot(&mut self, name: &str) -> Option<(&mut Option<Given<'a>>, [&'static str; 2])> {
        Some(match name {
            "consistency" => (&mut self.consistency, CONSISTENCY),
            "r" => (&mut self.r, R),
            "w" => (&mut self.w, W),
            "timeout" => (&mut self.timeout, TIMEOUT),
            "sloppy" => (&mut self.sloppy, SLOPPY),
            "ttl" => (&mut self.ttl, TTL),
            "max_staleness" | "max-staleness" => (&mut self.max_staleness, MAX_STALENESS),
            _ => return None,
        })
    }

    fn take(&mut self, name: &str, value: Cow<'a, str>, kind: Kind) -> Result<(), Failure> {
        if name == "version" && kind == Kind::Read {
            return keep(&mut self.version, name, value);
        }
        if name == "yield" && matches!(kind, Kind::Write | Kind::Batch) {
            return keep(&mut self.yields, name, value);
        }
        if name == "rewrite" && kind == Kind::Write {
            return give(&mut self.rewrite, "rewrite", value);
        }
        let takes = match kind {
            Kind::Read => {
                "reads take consistency, r, timeout, sloppy, version, wait, max_staleness"
            }
            Kind::Write => {
                "writes take consistency, w, timeout, sloppy, and PUT, POST and PATCH take ttl; PUT and DELETE take yield; POST takes rewrite"
            }
            Kind::Batch => "batches take consistency, r, w, timeout, sloppy, max_staleness, yield",
            Kind::List => {
                "lists take prefix, start, end, limit, reverse, values, cursor, consistency, r, timeout, max_staleness, unrepaired, expired"
            }
        };
        let slot = self
            .slot(name)
            .filter(|(_, names)| names[0] == name && (*names != TTL || kind == Kind::Write));
        let (slot, [name, _]) = slot.ok_or_else(|| query::unknown(name, takes))?;
        give(slot, name, value)
    }

    fn take_header(&mut self, name: &'a str, value: &'a str, kind: Kind) -> Result<(), Failure> {
        if let Some(meta) = name.strip_prefix(META_PREFIX) {
            self.meta.push((meta, value));
            return Ok(());
        }
        if name == "context" {
            return self.take_context(value);
        }
        if name == "sender" {
            return give(&mut self.sender, "Starling-Sender", Cow::Borrowed(value));
        }
        if name == "session" {
            return give(&mut self.session, "Starling-Session", Cow::Borrowed(value));
        }
        match self.slot(name) {
            Some((slot, [_, name])) => give(slot, name, Cow::Borrowed(value)),
            None => Err(Failure::new(
                Code::InvalidParameter,
                format!(
                    "there is no header Starling-{name}; the supported ones are {}",
                    headers(kind)
                ),
            )),
        }
    }

    fn take_context(&mut self, value: &'a str) -> Result<(), Failure> {
        match self.context.replace(value) {
            Some(before) if before != value => Err(Failure::new(
                Code::InvalidParameter,
                "Starling-Context came twice, with different values; send one",
            )),
            _ => Ok(()),
        }
    }

    /// `?version=`.
    pub fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// The kind of a PUT or a DELETE, by `?yield=`.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub fn write_kind(&self) -> Result<WriteKind, Failure> {
        match self.yields.as_deref() {
            None | Some("false") => Ok(WriteKind::Whole),
            Some("true") => Ok(WriteKind::Yielding),
            Some(_) => Err(Failure::new(Code::InvalidParameter, "yield is true or false")),
        }
    }

    /// `?rewrite=`.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub fn rewrites(&self) -> Result<bool, Failure> {
        self.rewrite.as_ref().map_or(Ok(false), parse_flag)
    }

    /// `Starling-Context`.
    pub fn context(&self) -> Option<&'a str> {
        self.context
    }

    /// `Starling-Sender`.
    pub fn sender(&self) -> Option<&str> {
        self.sender.as_ref().map(|given| &*given.text)
    }

    /// `Starling-Session`.
    pub fn session(&self) -> Option<&str> {
        self.session.as_ref().map(|given| &*given.text)
    }

    /// `max_staleness`, in ms. In a batch it holds only for the reads.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub fn max_staleness_ms(&self, kind: Kind) -> Result<Option<NonZeroU32>, Failure> {
        let Some(Given { name, text }) = &self.max_staleness else { return Ok(None) };
        let wrong = |detail: String| Err(Failure::new(Code::InvalidParameter, detail));
        if kind == Kind::Write && !self.is_for_batch {
            return wrong(format!("{name} goes with reads; leave it out of a write"));
        }
        if let Some(Given { name: other, .. }) =
            [&self.consistency, &self.r, &self.sloppy].into_iter().flatten().next()
        {
            return wrong(format!(
                "{name} chooses the replicas itself, so it does not go with {other}; leave one of them out"
            ));
        }
        match duration::parse_ms(text).filter(|ms| (1..=MAX_STALENESS_MS).contains(ms)) {
            Some(ms) => Ok(NonZeroU32::new(ms as u32).filter(|_| kind != Kind::Write)),
            None => wrong(format!("{name} is a duration such as 500ms or 10s, from 1ms to 1h")),
        }
    }

    /// `Starling-Meta-*`: the rest of the name, and the value.
    pub fn meta(&self) -> &[(&'a str, &'a str)] {
        &self.meta
    }

    /// `ttl` of a write.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub fn lifespan(&self) -> Result<Lifespan, Failure> {
        match &self.ttl {
            Some(Given { name, text }) => lifespan(name, text),
            None => Ok(Lifespan::default()),
        }
    }

    /// Refuses `ttl`, which only writes of a value take.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub fn refuse_ttl(&self) -> Result<(), Failure> {
        self.ttl.as_ref().map_or(Ok(()), |ttl| Err(ttl_of_no_put(ttl.name)))
    }

    /// Checks what a PATCH of a key asks for.
    ///
    /// # Errors
    /// `invalid-parameter` if the request has no new `ttl`, or if it has metadata.
    pub fn check_touch(&self) -> Result<(), Failure> {
        let wrong = |detail: &str| Err(Failure::new(Code::InvalidParameter, detail));
        match self.lifespan()? {
            Lifespan::OfBucket | Lifespan::Kept => wrong(
                "PATCH of a key sets how long its value lives from now on; name that, such as ttl=30m, or ttl=none",
            ),
            _ if !self.meta.is_empty() => {
                wrong("PATCH of a key keeps the metadata; to change it, PUT the value again")
            }
            _ => Ok(()),
        }
    }

    /// Parses the options for reads or writes. The callback `n` returns the replica count, which is needed only for
    /// error messages.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub fn terms(&self, kind: Kind, n: impl Fn() -> u8) -> Result<ParsedOptions, Failure> {
        if matches!(kind, Kind::Read | Kind::List) {
            self.refuse_ttl()?;
        }
        Ok(ParsedOptions {
            level: self.level(kind, n)?,
            sloppy: self.sloppy.as_ref().map(parse_flag).transpose()?,
            timeout: self.timeout()?,
        })
    }

    /// Parses `timeout`.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub fn timeout(&self) -> Result<Duration, Failure> {
        self.timeout.as_ref().map_or(Ok(DEFAULT_TIMEOUT), |it| parse_timeout(it.name, &it.text))
    }

    fn level(&self, kind: Kind, n: impl Fn() -> u8) -> Result<Option<Level>, Failure> {
        let invalid = |detail: String| Failure::new(Code::InvalidParameter, detail);
        let (own, other, [there, here], [parameter, header]) = match kind {
            Kind::Read | Kind::List => (&self.r, &self.w, ["writes", "reads"], R),
            Kind::Write | Kind::Batch => (&self.w, &self.r, ["reads", "writes"], W),
        };
        if let Some(Given { name, .. }) = other.as_ref().filter(|_| !self.is_for_batch) {
            let right = if name.starts_with("Starling-") { header } else { parameter };
            return Err(invalid(format!(
                "{name} goes with {there}; {here} take {right}, a name or 1 to n (n is {} for this key)",
                n()
            )));
        }
        // `r` or `w` overrides `consistency`. Parse both anyway, so that an invalid value is always rejected.
        let read = |given: &Option<Given<'_>>| {
            let Some(Given { name, text }) = given else { return Ok(None) };
            match Level::parse(text) {
                Ok(Level::Any) if kind != Kind::Write => {
                    Err(invalid(LevelError::AnyOnRead(n()).to_string()))
                }
                Ok(level) => Ok(Some(level)),
                Err(error) => Err(invalid(format!("{name}: {error} (n is {} for this key)", n()))),
            }
        };
        let general = read(&self.consistency)?;
        Ok(read(own)?.or(general))
    }
}

/// A header's value as text.
///
/// # Errors
/// `invalid-request` if it is not UTF-8.
pub fn text<'a>(name: &str, value: &'a HeaderValue) -> Result<&'a str, Failure> {
    std::str::from_utf8(value.as_bytes()).map_err(|_| not_utf8(name))
}

fn not_utf8(name: &str) -> Failure {
    let detail = format!("the value of the header {name} is not UTF-8; send it as UTF-8");
    Failure::new(Code::InvalidRequest, detail)
}

/// Stores an option. A repeated option must have the same value.
///
/// # Errors
/// `invalid-parameter`.
pub fn give<'a>(
    slot: &mut Option<Given<'a>>,
    name: &'static str,
    text: Cow<'a, str>,
) -> Result<(), Failure> {
    let detail = match slot {
        Some(before) if before.text == text => return Ok(()),
        None => {
            *slot = Some(Given { name, text });
            return Ok(());
        }
        Some(before) if before.name == name => {
            format!("{name} is asked for twice, with different values; send it once")
        }
        Some(before) => {
            format!("{} and {name} ask for the same with different values; send one", before.name)
        }
    };
    Err(Failure::new(Code::InvalidParameter, detail))
}

/// `true` or `false`.
///
/// # Errors
/// `invalid-parameter`.
pub fn parse_flag(Given { name, text }: &Given<'_>) -> Result<bool, Failure> {
    match &**text {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(Failure::new(Code::InvalidParameter, format!("{name} is true or false"))),
    }
}

/// Parses a duration above zero, at most [`MAX_TIMEOUT`]. `name` is the option's name, for errors.
///
/// # Errors
/// `invalid-parameter`.
pub fn parse_timeout(name: &str, text: &str) -> Result<Duration, Failure> {
    let parsed = duration::parse_ms(text).filter(|ms| *ms > 0).map(Duration::from_millis);
    parsed.filter(|timeout| *timeout <= MAX_TIMEOUT).ok_or_else(|| {
        let detail = format!("{name} is a duration such as 500ms or 1.5s, above 0 and at most 60s");
        Failure::new(Code::InvalidParameter, detail)
    })
}

/// Parses `wait`: a duration from zero to [`MAX_WAIT`]. The default is zero.
///
/// # Errors
/// `invalid-parameter`.
pub fn parse_wait(given: Option<&Given<'_>>) -> Result<Duration, Failure> {
    let Some(Given { name, text }) = given else { return Ok(Duration::ZERO) };
    duration::parse_ms(text).map(Duration::from_millis).filter(|wait| *wait <= MAX_WAIT).ok_or_else(
        || {
            let detail = format!("{name} is a duration such as 500ms or 1.5s, at most 50s");
            Failure::new(Code::InvalidParameter, detail)
        },
    )
}

/// The supported `Starling-*` request headers, for error messages.
fn headers(kind: Kind) -> &'static str {
    match kind {
        Kind::Read | Kind::Write => {
            "Starling-Consistency, -R, -W, -Timeout, -Sloppy, -Ttl, -Context, -Sender, -Session, -Max-Staleness, -Meta-<name>, -Request-Id"
        }
        Kind::Batch => {
            "Starling-Consistency, -R, -W, -Timeout, -Sloppy, -Max-Staleness, -Request-Id"
        }
        Kind::List => {
            "Starling-Prefix, -Start, -End, -Limit, -Reverse, -Values, -Cursor, -Consistency, -R, -Timeout, \
             -Session, -Max-Staleness, -Request-Id"
        }
    }
}

/// Parses a `ttl`. `name` is the option's name, for errors.
///
/// # Errors
/// `invalid-parameter`.
pub fn lifespan(name: &str, text: &str) -> Result<Lifespan, Failure> {
    text.parse().map_err(|error| {
        let detail = format!("{name} is {error}");
        Failure::new(Code::InvalidParameter, detail)
    })
}

/// The error for a `ttl` on a request that stores no value.
pub fn ttl_of_no_put(name: &str) -> Failure {
    let detail = format!("{name} says how long a value lives; it goes with PUT, POST and PATCH");
    Failure::new(Code::InvalidParameter, detail)
}

#[cfg(test)]
mod tests;
