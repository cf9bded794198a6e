//! `Range` and `If-Range` (RFC 9110, sections 14 and 13.1.5), for one range of bytes. A server may ignore `Range`, and
//! so several ranges, other units and invalid ranges get the whole value.

use std::ops::Range;

use http::header::{CONTENT_RANGE, IF_RANGE, RANGE};
use http::{HeaderMap, HeaderValue};

use super::answer;
use super::error::{Code, Failure};
use super::preconditions::{only_line, parse_date, unmodified_since};

/// The range of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ByteRange {
    /// The positions of the first and the last byte.
    Between(u64, u64),
    /// This many bytes at the end.
    Last(u64),
}

/// The validators that identify a value, if it has such.
pub(crate) struct Validators<'a> {
    pub etag: Option<&'a HeaderValue>,
    /// In seconds since 1970.
    pub date_s: Option<u64>,
}

impl ByteRange {
    /// `None` if the client gets the whole value, because it has not asked for one range, or has a part of another value.
    pub(crate) fn of(headers: &HeaderMap, validators: &Validators<'_>) -> Option<Self> {
        let range = Self::parse(only_line(headers, RANGE)?)?;
        validators.are_expected(headers).then_some(range)
    }

    fn parse(text: &str) -> Option<Self> {
        let (unit, ranges) = text.split_once('=')?;
        let mut ranges = ranges.split(',').map(str::trim).filter(|range| !range.is_empty());
        let range = ranges.next().filter(|_| ranges.next().is_none())?;
        match range.split_once('-').filter(|_| unit.eq_ignore_ascii_case("bytes"))? {
            ("", count) => Some(Self::Last(parse_position(count)?)),
            (first, "") => Some(Self::Between(parse_position(first)?, u64::MAX)),
            (first, last) => {
                let first = parse_position(first)?;
                let last = parse_position(last)?;
                (first <= last).then_some(Self::Between(first, last))
            }
        }
    }

    /// The bytes to send of a value with this length, and their `Content-Range`. `None` for the end of an empty value,
    /// which no `Content-Range` can describe.
    ///
    /// # Errors
    /// `range-not-satisfiable`.
    pub(crate) fn select(
        self,
        length: usize,
    ) -> Result<Option<(Range<usize>, HeaderValue)>, Failure> {
        let within = |position: u64| position.min(length as u64) as usize;
        let part = match self {
            Self::Last(1..) if length == 0 => return Ok(None),
            Self::Last(count) => length - within(count)..length,
            Self::Between(first, last) => within(first)..within(last.saturating_add(1)),
        };
        if part.is_empty() {
            let detail = format!("the value has {length} bytes, and the range has none of them");
            let whole = answer::text(&format!("bytes */{length}"));
            return Err(Failure::new(Code::RangeNotSatisfiable, detail).with(CONTENT_RANGE, whole));
        }
        let content_range =
            answer::text(&format!("bytes {}-{}/{length}", part.start, part.end - 1));
        Ok(Some((part, content_range)))
    }
}

impl Validators<'_> {
    /// Whether the value is the one of which the client has the rest. Some clients say that with `If-Unmodified-Since`.
    fn are_expected(&self, headers: &HeaderMap) -> bool {
        if unmodified_since(headers).is_some_and(|since| self.date_s.is_none_or(|it| it > since)) {
            return false;
        }
        let is_same = |expected: &str| {
            self.etag.is_some_and(|etag| etag == expected)
                || self.date_s.is_some_and(|date_s| Some(date_s) == parse_date(expected))
        };
        !headers.contains_key(IF_RANGE) || only_line(headers, IF_RANGE).is_some_and(is_same)
    }
}

/// A position that is too large for a number lies behind every value.
fn parse_position(digits: &str) -> Option<u64> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(text: &str, length: usize) -> String {
        match ByteRange::parse(text).map_or(Ok(None), |range| range.select(length)) {
            Ok(Some((_, content_range))) => content_range.to_str().expect("ASCII").into(),
            Ok(None) => "whole".into(),
            Err(failure) => failure.code().name().into(),
        }
    }

    #[test]
    fn one_range_is_cut_to_the_value() {
        for (text, expected) in [
            ("bytes=0-0", "bytes 0-0/10"),
            ("bytes=2-", "bytes 2-9/10"),
            ("Bytes= 2-4 ,", "bytes 2-4/10"),
            ("bytes=9-99999999999999999999999", "bytes 9-9/10"),
            ("bytes=-3", "bytes 7-9/10"),
            ("bytes=-11", "bytes 0-9/10"),
        ] {
            assert_eq!(selected(text, 10), expected, "{text}");
        }
    }

    #[test]
    fn a_range_without_a_byte_of_the_value_is_refused() {
        for (text, length) in
            [("bytes=10-", 10), ("bytes=-0", 10), ("bytes=0-", 0), ("bytes=11-12", 10)]
        {
            assert_eq!(selected(text, length), "range-not-satisfiable", "{text}");
        }
    }

    #[test]
    fn any_other_range_gets_the_whole_value() {
        for text in
            ["bytes=0-1,3-4", "items=0-1", "bytes=3-2", "bytes=", "bytes=-", "bytes=+1-2", "0-1"]
        {
            assert_eq!(selected(text, 10), "whole", "{text}");
        }
        assert_eq!(selected("bytes=-5", 0), "whole");
    }
}
