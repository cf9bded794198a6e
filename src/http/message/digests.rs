//! `Content-Digest`, `Repr-Digest` (RFC 9530) and `Content-MD5` (RFC 1864), with which a client protects a body on its
//! way.
//!
//! All three cover the same bytes here. A representation includes its content coding, no call takes a part of one, and
//! a request that changes a value is represented by its own body, not by the result (RFC 9530, sections 3 and 3.1).

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use http::{HeaderMap, HeaderName};
use md5::{Digest as _, Md5};
use ring::digest::{SHA256, SHA512, digest};

use super::error::{Code, Failure};

static CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");
static REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");
static CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Algorithm {
    Md5,
    Sha256,
    Sha512,
}

impl Algorithm {
    const ALL: [Self; 3] = [Self::Md5, Self::Sha256, Self::Sha512];

    const fn name(self) -> &'static str {
        match self {
            Self::Md5 => "md5",
            Self::Sha256 => "sha-256",
            Self::Sha512 => "sha-512",
        }
    }

    fn digest_of(self, body: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => Md5::digest(body).to_vec(),
            Self::Sha256 => digest(&SHA256, body).as_ref().to_vec(),
            Self::Sha512 => digest(&SHA512, body).as_ref().to_vec(),
        }
    }
}

/// The digests that a body has to match.
#[derive(Debug, Default)]
pub(crate) struct ExpectedDigests(Vec<(Algorithm, Vec<u8>)>);

impl ExpectedDigests {
    /// Adds the digests in headers or trailers. Ignores other algorithms, as RFC 9530 allows.
    ///
    /// # Errors
    /// `invalid-request` if a digest is malformed.
    pub(crate) fn add(&mut self, fields: &HeaderMap) -> Result<(), Failure> {
        if !fields.keys().any(|name| [&CONTENT_MD5, &CONTENT_DIGEST, &REPR_DIGEST].contains(&name))
        {
            return Ok(());
        }
        for line in fields.get_all(&CONTENT_MD5) {
            let expected = line.to_str().ok().and_then(parse_md5).ok_or_else(|| {
                Failure::new(
                    Code::InvalidRequest,
                    "Content-MD5 is the body's MD5 digest, in base64",
                )
            })?;
            self.0.push((Algorithm::Md5, expected));
        }
        for name in [&CONTENT_DIGEST, &REPR_DIGEST] {
            for line in fields.get_all(name) {
                line.to_str().ok().and_then(|members| self.add_members(members)).ok_or_else(
                    || {
                        let detail = format!(
                            "{name} has the form sha-256=:DIGEST:, with the digest in base64"
                        );
                        Failure::new(Code::InvalidRequest, detail)
                    },
                )?;
            }
        }
        Ok(())
    }

    fn add_members(&mut self, members: &str) -> Option<()> {
        for member in members.split(',').map(str::trim).filter(|member| !member.is_empty()) {
            let (name, value) = member.split_once('=')?;
            let is_named = |algorithm: &Algorithm| algorithm.name().eq_ignore_ascii_case(name);
            let (encoded, _parameters) = value.strip_prefix(':')?.split_once(':')?;
            if let Some(algorithm) = Algorithm::ALL.into_iter().find(is_named) {
                self.0.push((algorithm, parse_base64(encoded)?));
            }
        }
        Some(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Hashes the body once with each algorithm, however often the client has named it.
    ///
    /// # Errors
    /// `digest-mismatch`.
    pub(crate) fn check(mut self, body: &[u8]) -> Result<(), Failure> {
        self.0.sort_unstable();
        self.0.dedup();
        for (algorithm, expected) in self.0 {
            let found = algorithm.digest_of(body);
            if found != expected {
                let detail = format!(
                    "the {} digest of the {} bytes that have arrived is {}, not {}; nothing was written, so send the request again",
                    algorithm.name(),
                    body.len(),
                    STANDARD.encode(found),
                    STANDARD.encode(expected),
                );
                return Err(Failure::new(Code::DigestMismatch, detail));
            }
        }
        Ok(())
    }
}

fn parse_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Also takes the hexadecimal form that `md5sum` prints, because many clients send that.
fn parse_md5(text: &str) -> Option<Vec<u8>> {
    let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hex {
        return Some(u128::from_str_radix(text, 16).ok()?.to_be_bytes().into());
    }
    parse_base64(text).filter(|digest| digest.len() == 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 9530.
    const BODY: &[u8] = b"{\"hello\": \"world\"}\n";
    const SHA_256: &str = "sha-256=:RK/0qy18MlBSVnWgjwz6lZEWjP/lF5HF9bvEF8FabDg=:";

    fn checked(name: &HeaderName, line: &str, body: &[u8]) -> Result<(), Code> {
        let fields = HeaderMap::from_iter([(name.clone(), line.parse().expect("valid"))]);
        let mut expected = ExpectedDigests::default();
        expected.add(&fields).and_then(|()| expected.check(body)).map_err(|failure| failure.code())
    }

    #[test]
    fn every_known_digest_has_to_match() {
        assert_eq!(checked(&CONTENT_DIGEST, SHA_256, BODY), Ok(()));
        assert_eq!(checked(&CONTENT_DIGEST, SHA_256, &BODY[1..]), Err(Code::DigestMismatch));
        let beside = |other| checked(&CONTENT_DIGEST, &format!("{SHA_256};note=1, {other}"), BODY);
        assert_eq!(beside("crc32c=:AAAA:"), Ok(()));
        assert_eq!(beside("sha-512=:AAAA:"), Err(Code::DigestMismatch));
    }

    #[test]
    fn md5_is_taken_in_base64_and_in_hex() {
        for line in ["kAFQmDzST7DWlj99KOF/cg==", "900150983cd24fb0d6963f7d28e17f72"] {
            assert_eq!(checked(&CONTENT_MD5, line, b"abc"), Ok(()));
            assert_eq!(checked(&CONTENT_MD5, line, b"abd"), Err(Code::DigestMismatch));
        }
    }

    #[test]
    fn a_malformed_digest_is_refused() {
        for line in ["sha-256", "sha-256=RK/0", "sha-256=:RK/0", "sha-256=:*:"] {
            assert_eq!(checked(&CONTENT_DIGEST, line, BODY), Err(Code::InvalidRequest), "{line}");
            assert_eq!(checked(&REPR_DIGEST, line, BODY), Err(Code::InvalidRequest), "{line}");
        }
        assert_eq!(checked(&CONTENT_MD5, "AAAA", BODY), Err(Code::InvalidRequest));
    }
}
