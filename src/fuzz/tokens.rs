//! Fuzz targets for strings that nodes issue and later receive back (tokens, contexts, cursors and invitations), and
//! for names.
//!
//! Some of these strings are signed, and no mutated one would pass the signature check. So a target treats its input as
//! the content without the signature. It parses that content, signs it, and checks that the signed string can be read
//! back.

use std::fmt::{Debug, Display};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::TraceContextExt as _;
use opentelemetry_http::{HeaderExtractor, HeaderInjector};
use opentelemetry_sdk::propagation::TraceContextPropagator;

use super::{ParsedShape, Target, kind, magnitude, samples, shape, text};
use starling_http::access::bearer;
use starling_protocol::bearer::BearerToken;
use starling_protocol::causality::{Context, ContextToken, MAX_TOKEN_CHARS, TokenKey};
use starling_protocol::listing::{Cursor, Selection};
use starling_telemetry::parent_in;
use starling_tls::invitation::{Claim, Invitation};
use starling_types::{
    Bucket, BucketPattern, ClusterId, Key, KeyPath, Lifespan, MessageVersions, NodeId, Order,
    Right, Serial, WebOrigin, Weight,
};

pub(super) static TARGETS: [Target; 6] = [
    Target {
        name: "authorization",
        samples: || vec![format!("Bearer starling_00000000000000ab_{}", "07".repeat(32)).into()],
        words: &["Bearer ", "bearer", "Basic ", "starling_", "_", "A", "f"],
        read: read_authorization,
    },
    Target {
        name: "context",
        samples: || vec![vec![0], vec![1, 0, 0, 0, 0, 0, 0, 0, 7, 11, 1, 0, 0, 3, 2]],
        words: &[],
        read: read_context,
    },
    Target {
        name: "cursor",
        samples: || vec![vec![5, 3, 0], vec![0x80, 1, 9, 1, 2, b'a', b'/']],
        words: &["a/"],
        read: read_cursor,
    },
    Target {
        name: "traceparent",
        samples: || {
            samples(&["00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\nfoo=1,bar@x=2"])
        },
        words: &["00-", "ff-", "-00", "-01", "\n", "=", ","],
        read: read_traceparent,
    },
    Target {
        name: "invitation",
        samples: || vec![invitation()],
        words: &["node-4", "https://"],
        read: read_invitation,
    },
    Target {
        name: "names",
        samples: || {
            samples(&[
                "node-1",
                "my-b*",
                "30m",
                "none",
                "11-12",
                "https://shop.example:8443",
                "http://[::1]/",
                "read",
                "3f9a07c2",
                "0.5",
            ])
        },
        words: &["://", ":", "[", "]", "-", ".", "*", "ms", "d", "0x"],
        read: read_names,
    },
];

/// The content of an invitation: its fields one after the other.
fn invitation() -> Vec<u8> {
    let peers = vec!["node-1:7071"];
    let nodes = vec!["https://node-1:7070"];
    let fields = (7_u64, "node-4", peers, nodes, vec![[1_u8; 32]], [7_u8; 32]);
    postcard::to_vec(&fields).expect("plain data always encodes")
}

fn read_authorization(bytes: &[u8]) -> ParsedShape {
    let value = HeaderValue::from_bytes(bytes).map_err(|_| shape("no header"))?;
    let token = bearer(&value).ok_or_else(|| shape("no token"))?;
    let text = token.reveal();
    let again = BearerToken::parse(&text).expect("it was just encoded");
    assert!(again.id() == token.id() && again.hash().is_of(&token), "the token changed");
    assert!(bytes.trim_ascii_end().ends_with(text.as_bytes()), "not canonical");
    Ok(shape(magnitude(bytes.len())))
}

/// The signing key of all tokens in this file.
fn key() -> TokenKey {
    TokenKey::from_secret(b"fuzzing")
}

fn path() -> KeyPath {
    let key = Key::new(Bytes::from_static(b"k")).expect("a key");
    KeyPath { bucket: Bucket::new("b").expect("a bucket"), key }
}

fn read_context(bytes: &[u8]) -> ParsedShape {
    let path = path();
    let key = key();
    if let Ok(text) = text(bytes)
        && let Ok(context) = ContextToken::open(text, &path, &key)
    {
        assert_eq!(ContextToken::seal(&context, &path, &key), text, "not canonical");
        return Ok(shape("a whole one"));
    }
    let context = Context::from_bytes(bytes).map_err(kind)?;
    assert_eq!(context.to_bytes(), bytes, "not canonical");
    let sealed = ContextToken::seal(&context, &path, &key);
    assert!(sealed.len() <= MAX_TOKEN_CHARS, "{} characters", sealed.len());
    let opened = ContextToken::open(&sealed, &path, &key).expect("it was just encoded");
    assert!(context.covers(&opened), "it covers more than before");
    assert!(opened == context || bytes.len() > MAX_TOKEN_CHARS / 2, "it covers less");
    Ok(shape((context.actors().count(), magnitude(context.entries()))))
}

fn read_cursor(bytes: &[u8]) -> ParsedShape {
    let bucket = path().bucket;
    let prefix = Bytes::from_static(b"a/");
    let selection =
        Selection { bucket, prefix, start: Bytes::new(), end: None, order: Order::Ascending };
    let of = (&selection, None);
    let key = key();
    let cluster = ClusterId::new(1);
    let foreign = text(bytes).map(|text| Cursor::open(text, of, (&key, cluster), 0));
    assert!(!matches!(foreign, Ok(Ok(_))), "an unsigned cursor was accepted");
    let cursor: Cursor = postcard::from_bytes(bytes).map_err(|_| shape("no cursor"))?;
    let sealed = cursor.seal(of, &key, cluster);
    let opened = Cursor::open(&sealed, of, (&key, cluster), cursor.made_ms);
    assert_eq!(opened.as_ref(), Ok(&cursor));
    Ok(shape(cursor.bound.map(|bound| magnitude(bound.len()))))
}

fn read_invitation(bytes: &[u8]) -> ParsedShape {
    let as_text = |bytes| format!("starling_invitation_{}", URL_SAFE_NO_PAD.encode(bytes));
    let invitation = Invitation::parse(&as_text(bytes)).map_err(|_| shape("no invitation"))?;
    assert_eq!(Invitation::parse(&invitation.to_text()).as_ref(), Ok(&invitation));
    let Invitation { id, peers, nodes, authority, .. } = &invitation;
    let claim = Claim { id: *id, key: b"key", addresses: peers };
    assert_eq!(invitation.sign(&claim).len(), 64);
    Ok(shape([peers.len(), nodes.len(), authority.len()].map(magnitude)))
}

/// Parses the first line as a `traceparent` header, and the second as `tracestate`.
fn read_traceparent(bytes: &[u8]) -> ParsedShape {
    let mut headers = HeaderMap::new();
    for (name, line) in ["traceparent", "tracestate"].into_iter().zip(bytes.split(|b| *b == b'\n'))
    {
        headers.insert(name, HeaderValue::from_bytes(line).map_err(|_| shape("no header"))?);
    }
    let parent = parent_in(&HeaderExtractor(&headers));
    let span = parent.span().span_context().clone();
    if !span.is_valid() {
        return Err(shape("no span"));
    }
    let mut again = HeaderMap::new();
    TraceContextPropagator::new().inject_context(&parent, &mut HeaderInjector(&mut again));
    let same = parent_in(&HeaderExtractor(&again));
    assert_eq!(*same.span().span_context(), span);
    Ok(shape((span.is_sampled(), magnitude(span.trace_state().header().len()))))
}

/// Whether the text parses as a `T`. If so, checks that the value round-trips through `Display`.
fn names<T: FromStr + Display + Debug + PartialEq>(text: &str) -> bool {
    let Ok(named) = text.parse::<T>() else { return false };
    assert_eq!(named.to_string().parse::<T>().ok(), Some(named), "{text:?}");
    true
}

fn read_names(bytes: &[u8]) -> ParsedShape {
    let text = text(bytes)?;
    let read = [
        names::<Bucket>(text),
        names::<BucketPattern>(text),
        names::<Lifespan>(text),
        names::<MessageVersions>(text),
        names::<NodeId>(text),
        names::<Right>(text),
        names::<Serial>(text),
        names::<WebOrigin>(text),
        names::<Weight>(text),
    ];
    let how = shape((read, magnitude(text.len())));
    if read.contains(&true) { Ok(how) } else { Err(how) }
}
