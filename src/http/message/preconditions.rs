//! `If-Match` and `If-None-Match` (RFC 9110, section 13.1). An entity tag is `"<set>"`, where `<set>` is a hash of the
//! key's set of versions. For siblings it has the suffix `.j` (JSON) or `.m` (multipart). Writes compare only `<set>`.
//!
//! Writes also support `If-Unmodified-Since`, and reads `If-Modified-Since`.

use std::time::UNIX_EPOCH;

use http::header::{IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::error::{Code, Failure};
use starling_node::operation::{Condition, EtagSet};

/// One entity tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag<'a> {
    pub weak: bool,
    /// The text between the quotes.
    pub opaque: &'a [u8],
}

/// The value of one of the two headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tags<'a> {
    /// `*`.
    Anything,
    These(Vec<Tag<'a>>),
}

impl Tag<'_> {
    /// The set of versions that the tag names; `None` if Starling did not issue it.
    fn set(&self) -> Option<EtagSet> {
        let text = std::str::from_utf8(self.opaque).ok()?;
        let hex = text.strip_suffix(".j").or(text.strip_suffix(".m")).unwrap_or(text);
        let ours = hex.len() == 32 && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        ours.then(|| u128::from_str_radix(hex, 16).ok())?.map(EtagSet)
    }
}

impl Tags<'_> {
    /// Weak comparison, for `If-None-Match`. `tag` includes its quotes.
    pub fn match_weakly(&self, tag: &[u8]) -> bool {
        let opaque = tag.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
        match self {
            Self::Anything => true,
            Self::These(tags) => tags.iter().any(|t| Some(t.opaque) == opaque),
        }
    }

    /// Strong comparison, for `If-Match`. `tag` is strong, and includes its quotes.
    pub fn match_strongly(&self, tag: &[u8]) -> bool {
        let opaque = tag.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
        match self {
            Self::Anything => true,
            Self::These(tags) => tags.iter().any(|t| !t.weak && Some(t.opaque) == opaque),
        }
    }
}

/// The parsed `If-Match` and `If-None-Match`.
pub type Both<'a> = (Option<Tags<'a>>, Option<Tags<'a>>);

/// The conditions of a write.
///
/// # Errors
/// `invalid-request` for a malformed list of entity tags, and for a date that can't be applied. RFC 9110 would ignore
/// that date, and the write would replace a newer value.
pub fn of_write(headers: &HeaderMap) -> Result<Vec<Condition>, Failure> {
    if headers.contains_key(IF_MODIFIED_SINCE) {
        let detail =
            "If-Modified-Since is for reads; a write takes If-Unmodified-Since or If-Match";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    if headers.contains_key(IF_UNMODIFIED_SINCE)
        && !names_version(headers)
        && unmodified_since(headers).is_none()
    {
        let detail = "If-Unmodified-Since is one HTTP date, such as Sun, 06 Nov 1994 08:49:37 GMT; send the key's \
                      Last-Modified, or its ETag as If-Match";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    for_write(&of_read(headers)?)
}

/// Refuses the conditions in the headers of a write that is not for one key.
///
/// # Errors
/// `invalid-request`.
pub fn refuse(headers: &HeaderMap) -> Result<(), Failure> {
    let names = [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, IF_MODIFIED_SINCE];
    let Some(name) = names.iter().find(|name| headers.contains_key(*name)) else { return Ok(()) };
    let detail = format!(
        "only a request for one key takes the header {name}; in a batch, conditions belong to the operations"
    );
    Err(Failure::new(Code::InvalidRequest, detail))
}

/// Whether `If-Match` has entity tags. They are more exact than a date, and take its place (RFC 9110, section 13.1.4).
fn names_version(headers: &HeaderMap) -> bool {
    matches!(read(headers, IF_MATCH), Ok(Some(Tags::These(_))))
}

/// Converts the tags to the conditions of a write.
///
/// # Errors
/// `invalid-request` for an `If-None-Match` that would always hold.
pub fn for_write((if_match, if_none_match): &Both<'_>) -> Result<Vec<Condition>, Failure> {
    if matches!(if_none_match, Some(Tags::These(tags)) if tags.iter().all(|tag| tag.set().is_none()))
    {
        let detail = "If-None-Match has no ETag that Starling has issued, so it would always hold. To write only a new key, \
                      send * without quotes";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    let if_match = if_match.as_ref().map(|tags| match tags {
        Tags::Anything => Condition::SomethingLive,
        Tags::These(tags) => {
            let strong = tags.iter().filter(|tag| !tag.weak);
            Condition::SetIsOneOf(strong.filter_map(Tag::set).collect())
        }
    });
    let if_none_match = if_none_match.as_ref().map(|tags| match tags {
        Tags::Anything => Condition::NothingLive,
        Tags::These(tags) => Condition::SetIsNoneOf(tags.iter().filter_map(Tag::set).collect()),
    });
    Ok(if_match.into_iter().chain(if_none_match).collect())
}

/// The date of `If-Unmodified-Since`, in seconds since 1970. `None` if the date is invalid, or if `If-Match` has
/// entity tags.
pub fn unmodified_since(headers: &HeaderMap) -> Option<u64> {
    parse_date(only_line(headers, IF_UNMODIFIED_SINCE)?).filter(|_| !names_version(headers))
}

/// The same for `If-Modified-Since`, which `If-None-Match` overrides (RFC 9110, section 13.1.3).
pub fn modified_since(headers: &HeaderMap) -> Option<u64> {
    let date = parse_date(only_line(headers, IF_MODIFIED_SINCE)?);
    date.filter(|_| !headers.contains_key(IF_NONE_MATCH))
}

/// The text of a header that is no list; `None` if it is missing or repeated.
pub(super) fn only_line(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    let mut lines = headers.get_all(name).iter();
    lines.next().filter(|_| lines.next().is_none())?.to_str().ok()
}

/// Parses any of the three HTTP date formats into seconds since 1970.
pub(super) fn parse_date(text: &str) -> Option<u64> {
    Some(httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// The conditions of a read: `If-Match`, `If-None-Match`.
///
/// # Errors
/// `invalid-request` for a malformed list of entity tags.
pub fn of_read(headers: &HeaderMap) -> Result<Both<'_>, Failure> {
    Ok((read(headers, IF_MATCH)?, read(headers, IF_NONE_MATCH)?))
}

/// Like `of_read`, for header values that are given as strings.
///
/// # Errors
/// `invalid-request` for a malformed list of entity tags.
pub fn of_texts<'a>(
    if_match: Option<&'a str>,
    if_none_match: Option<&'a str>,
) -> Result<Both<'a>, Failure> {
    let read = |name, text: Option<&'a str>| parse(&name, text.map(str::as_bytes).into_iter());
    Ok((read(IF_MATCH, if_match)?, read(IF_NONE_MATCH, if_none_match)?))
}

/// Gives a `precondition-failed` error a more specific message in three cases: `If-Unmodified-Since` failed,
/// `If-None-Match: *` found a value, or `If-Match` has only ETags that can never match.
pub fn explain(failure: Failure, headers: &HeaderMap) -> Failure {
    if failure.code() != Code::PreconditionFailed {
        return failure;
    }
    let has_tags = headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH);
    if unmodified_since(headers).is_some() && !has_tags {
        return failure.with_detail(
            "the key was changed after the date in If-Unmodified-Since, perhaps within the same second, or has \
             siblings; read it and decide again. If-Match with its ETag is exact",
        );
    }
    let is_alone = !headers.contains_key(IF_MATCH) && unmodified_since(headers).is_none();
    if is_alone && matches!(read(headers, IF_NONE_MATCH), Ok(Some(Tags::Anything))) {
        return failure.with_detail("the key exists already, so nothing was written");
    }
    let if_match = read(headers, IF_MATCH).ok().flatten();
    explain_tags(failure, if_match.as_ref())
}

/// Explains a failed `If-Match` whose tags can never match.
pub fn explain_tags(failure: Failure, if_match: Option<&Tags<'_>>) -> Failure {
    let Some(Tags::These(tags)) = if_match.filter(|_| failure.code() == Code::PreconditionFailed)
    else {
        return failure;
    };
    if tags.iter().any(|tag| !tag.weak && tag.set().is_some()) {
        return failure;
    }
    let is_weak = tags.iter().any(|tag| tag.weak && tag.set().is_some());
    failure.with_detail(match is_weak {
        true => {
            "If-Match has a weak ETag, which never matches. Starling's ETags are strong: a proxy that compresses \
             responses has made it weak. Send it without the W/, or turn off the proxy's compression"
        }
        false => {
            "If-Match has an ETag that Starling did not issue: its ETags are 32 hexadecimal digits. A proxy that \
             compresses responses may have changed it: send the original ETag, or turn off the proxy's \
             compression"
        }
    })
}

fn read(headers: &HeaderMap, name: HeaderName) -> Result<Option<Tags<'_>>, Failure> {
    parse(&name, headers.get_all(&name).iter().map(HeaderValue::as_bytes))
}

fn parse<'a>(
    name: &HeaderName,
    lines: impl Iterator<Item = &'a [u8]>,
) -> Result<Option<Tags<'a>>, Failure> {
    let malformed = || {
        let detail = format!("{name} is * or a list of entity tags in double quotes");
        Failure::new(Code::InvalidRequest, detail)
    };
    let mut lines = lines.peekable();
    if lines.peek().is_none() {
        return Ok(None);
    }
    let mut tags = Vec::new();
    let mut anything = false;
    for line in lines {
        if line.trim_ascii() == b"*" {
            anything = true;
        } else {
            parse_list(line, &mut tags).ok_or_else(malformed)?;
        }
    }
    match (anything, tags.is_empty()) {
        (true, true) => Ok(Some(Tags::Anything)),
        (false, false) => Ok(Some(Tags::These(tags))),
        _ => Err(malformed()),
    }
}

/// Appends the tags of one line; `None` if it is malformed. Empty elements are allowed (RFC
/// 9110, section 5.6.1.2).
fn parse_list<'a>(line: &'a [u8], tags: &mut Vec<Tag<'a>>) -> Option<()> {
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix(b",") {
            rest = after.trim_ascii_start();
            continue;
        }
        let (weak, quoted) = match rest.strip_prefix(b"W/") {
            Some(quoted) => (true, quoted),
            None => (false, rest),
        };
        let inner = quoted.strip_prefix(b"\"")?;
        let end = memchr::memchr(b'"', inner)?;
        let opaque = &inner[..end];
        if !opaque.iter().all(|b| matches!(b, 0x21 | 0x23..=0x7e | 0x80..)) {
            return None;
        }
        tags.push(Tag { weak, opaque });
        rest = inner[end + 1..].trim_ascii_start();
        if !rest.is_empty() && !rest.starts_with(b",") {
            return None;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(name: HeaderName, lines: &[&'static str]) -> Result<Vec<Condition>, Failure> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(name.clone(), HeaderValue::from_static(line));
        }
        of_write(&headers)
    }

    /// A header value with three ETags.
    const SETS: &str = "\"00000000000000000000000000000001\", \
        \"00000000000000000000000000000002.j\",,\"00000000000000000000000000000003.m\"";
    const WEAK: &str = "W/\"00000000000000000000000000000001\", \"foreign\"";

    #[test]
    fn writes_compare_sets_and_weak_tags_never_match() {
        let sets = [1, 2, 3].map(EtagSet).to_vec();
        assert_eq!(conditions(IF_MATCH, &[SETS]).expect("valid"), [Condition::SetIsOneOf(sets)]);
        let weak = conditions(IF_MATCH, &[WEAK]).expect("valid");
        assert_eq!(weak, [Condition::SetIsOneOf(vec![])]);
        assert_eq!(conditions(IF_MATCH, &[" * "]).expect("valid"), [Condition::SomethingLive]);
        assert_eq!(conditions(IF_NONE_MATCH, &["*"]).expect("valid"), [Condition::NothingLive]);
        let weak = conditions(IF_NONE_MATCH, &[WEAK]).expect("valid");
        assert_eq!(weak, [Condition::SetIsNoneOf(vec![EtagSet(1)])]);
        let lines = conditions(IF_MATCH, &[SETS, "\"foreign\""]).expect("valid");
        assert_eq!(lines, [Condition::SetIsOneOf([1, 2, 3].map(EtagSet).to_vec())]);
    }

    #[test]
    fn a_date_applies_without_if_match_and_in_every_format() {
        let date = |lines: &[&'static str], with_tag: bool| {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(IF_UNMODIFIED_SINCE, HeaderValue::from_static(line));
            }
            if with_tag {
                headers.insert(IF_MATCH, HeaderValue::from_static("\"a\""));
            }
            unmodified_since(&headers)
        };
        let usual = "Sun, 06 Nov 1994 08:49:37 GMT";
        for form in [usual, "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"] {
            assert_eq!(date(&[form], false), Some(784_111_777), "{form}");
        }
        assert_eq!(date(&[usual], true), None);
        assert_eq!(date(&[usual, usual], false), None);
        assert_eq!(date(&[], false), None);
        for bad in ["", "784111777", "Mon, 06 Nov 1994 08:49:37 GMT", "1994-11-06T08:49:37Z"] {
            assert_eq!(date(&[bad], false), None, "{bad}");
        }
    }

    #[test]
    fn malformed_lists_are_refused() {
        for bad in ["", ",", "abc", "\"abc", "*, \"a\"", "\"a\" \"b\"", "w/\"a\"", "\"a b\"", "**"]
        {
            let failure = conditions(IF_MATCH, &[bad]).expect_err(bad);
            assert_eq!(failure.code(), Code::InvalidRequest, "{bad:?}");
        }
        assert!(conditions(IF_MATCH, &["*", "\"a\""]).is_err());
    }

    #[test]
    fn reads_compare_whole_tags() {
        let mut headers = HeaderMap::new();
        headers.insert(IF_NONE_MATCH, HeaderValue::from_static("W/\"x.j\", \"y\""));
        let (_, tags) = of_read(&headers).expect("valid");
        let tags = tags.expect("there");
        assert!(tags.match_weakly(b"\"x.j\"") && !tags.match_strongly(b"\"x.j\""));
        assert!(tags.match_weakly(b"\"y\"") && tags.match_strongly(b"\"y\""));
        assert!(!tags.match_weakly(b"\"x\""));
    }
}
