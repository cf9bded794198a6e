//! Parses the options of key listings and index queries, except the consistency level and the timeout.

use std::borrow::Cow;

use bytes::Bytes;

use crate::message::error::{Code, Failure};
use crate::message::parameters::{Given, give, parse_flag};
use crate::message::query;
use crate::message::target::percent_decode;
use starling_api::keys::MOST_COUNTED;
use starling_node::operation::{IndexQuery, QueryParts, Selection};
use starling_types::{Bucket, IndexName, Order};

/// How many keys a page has if the client does not say.
const DEFAULT_LIMIT: usize = 100;
/// The maximum number of keys in a page.
const MAX_KEYS: usize = 1_000;

/// The names of each option: as a parameter and as a header.
const NAMES: [[&str; 2]; 8] = [
    ["prefix", "Starling-Prefix"],
    ["start", "Starling-Start"],
    ["end", "Starling-End"],
    ["limit", "Starling-Limit"],
    ["reverse", "Starling-Reverse"],
    ["values", "Starling-Values"],
    ["cursor", "Starling-Cursor"],
    ["count", "Starling-Count"],
];

/// The unparsed options, in the order of [`NAMES`].
#[derive(Debug, Default)]
pub(crate) struct Options<'a>([Option<Given<'a>>; NAMES.len()]);

#[derive(Debug)]
pub(crate) struct ListOptions {
    pub selection: Selection,
    pub limit: usize,
    pub with_values: bool,
    pub is_count: bool,
    pub cursor: Option<String>,
}

impl<'a> Options<'a> {
    /// Stores an option. Returns false if its name is unknown.
    ///
    /// # Errors
    /// `invalid-parameter` if it is repeated with another value, or applies only to single keys.
    pub(crate) fn take(
        &mut self,
        name: &str,
        is_header: bool,
        text: &'a str,
    ) -> Result<bool, Failure> {
        if name == "sloppy" {
            return Err(query::unknown(name, "lists are read from replicas alone"));
        }
        let Some(at) = NAMES.iter().position(|names| names[0] == name) else { return Ok(false) };
        give(&mut self.0[at], NAMES[at][usize::from(is_header)], Cow::Borrowed(text))?;
        Ok(true)
    }

    /// Parses the options.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub(crate) fn parse(&self, bucket: Bucket) -> Result<ListOptions, Failure> {
        let [prefix, start, end, limit, reverse, values, cursor, count] = &self.0;
        let bytes = |given: &Option<Given<'_>>| given.as_ref().map(decode).transpose();
        let is_set = |given: &Option<Given<'_>>| given.as_ref().map(parse_flag).transpose();
        let is_reversed = is_set(reverse)?.unwrap_or_default();
        let with_values = is_set(values)?.unwrap_or_default();
        let is_count = is_set(count)?.unwrap_or_default();
        if is_count && with_values {
            let detail = "count does not go with values, because a count returns no keys; leave one of them out";
            return Err(Failure::new(Code::InvalidParameter, detail));
        }
        let (usual, most) =
            if is_count { (MOST_COUNTED, MOST_COUNTED) } else { (DEFAULT_LIMIT, MAX_KEYS) };
        let cursor = bytes(cursor)?.filter(|cursor| !cursor.is_empty());
        let cursor = cursor.map(|cursor| String::from_utf8_lossy(&cursor).into_owned());
        Ok(ListOptions {
            selection: Selection {
                bucket,
                prefix: bytes(prefix)?.unwrap_or_default(),
                start: bytes(start)?.unwrap_or_default(),
                // No key is empty, so an empty `end` means no bound.
                end: bytes(end)?.filter(|end| !end.is_empty()),
                order: if is_reversed { Order::Descending } else { Order::Ascending },
            },
            limit: limit.as_ref().map_or(Ok(usual), |given| parse_limit(given, most))?,
            with_values,
            is_count,
            cursor,
        })
    }
}

/// The unparsed options of a list of keys.
#[derive(Debug, Default)]
pub(crate) struct KeyOptions<'a> {
    unrepaired: Option<Given<'a>>,
    expired: Option<Given<'a>>,
    others: Options<'a>,
}

impl<'a> KeyOptions<'a> {
    /// Stores an option. Returns false if its name is unknown.
    ///
    /// # Errors
    /// The errors of [`Options::take`].
    pub(crate) fn take(
        &mut self,
        name: &str,
        is_header: bool,
        text: &'a str,
    ) -> Result<bool, Failure> {
        match name {
            "unrepaired" => {
                let name = if is_header { "Starling-Unrepaired" } else { "unrepaired" };
                give(&mut self.unrepaired, name, Cow::Borrowed(text)).map(|()| true)
            }
            "expired" if !is_header => {
                give(&mut self.expired, "expired", Cow::Borrowed(text)).map(|()| true)
            }
            _ => self.others.take(name, is_header, text),
        }
    }

    /// Parses the options.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub(crate) fn parse(&self, bucket: Bucket) -> Result<(ListOptions, KeyFlags), Failure> {
        let is_set = |given: &Option<Given<'_>>| given.as_ref().map_or(Ok(false), parse_flag);
        let flags = KeyFlags {
            is_unrepaired: is_set(&self.unrepaired)?,
            has_expired: is_set(&self.expired)?,
        };
        let options = self.others.parse(bucket)?;
        if flags.has_expired && options.with_values {
            let detail = "expired does not go with values, because an expired value can't be read; leave one of them out";
            return Err(Failure::new(Code::InvalidParameter, detail));
        }
        Ok((options, flags))
    }
}

/// The options that only a list of keys has.
#[derive(Debug)]
pub(crate) struct KeyFlags {
    pub is_unrepaired: bool,
    pub has_expired: bool,
}

/// The unparsed options of an index query. Here `prefix`, `start` and `end` apply to an indexed field instead of the
/// key.
#[derive(Debug, Default)]
pub(crate) struct QueryOptions<'a> {
    equal: Option<Given<'a>>,
    others: Options<'a>,
}

impl<'a> QueryOptions<'a> {
    /// Stores an option. Returns false if its name is unknown.
    ///
    /// # Errors
    /// `invalid-parameter` if it came before with another value, or is a consistency level.
    pub(crate) fn take(
        &mut self,
        name: &str,
        is_header: bool,
        text: &'a str,
    ) -> Result<bool, Failure> {
        match name {
            "consistency" | "r" | "w" | "sloppy" | "session" | "max_staleness"
            | "max-staleness" => Err(query::unknown(name, "a query always reads at quorum")),
            "equal" => {
                let name = if is_header { "Starling-Equal" } else { "equal" };
                give(&mut self.equal, name, Cow::Borrowed(text)).map(|()| true)
            }
            _ => match self.others.take(name, is_header, text)? {
                false if !is_header && name != "timeout" => Err(query::unknown(
                    name,
                    "queries take equal, start, end, prefix, limit, reverse, values, count, cursor, timeout",
                )),
                is_taken => Ok(is_taken),
            },
        }
    }

    /// Parses the options.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub(crate) fn parse(
        mut self,
        bucket: Bucket,
        index: IndexName,
    ) -> Result<(ListOptions, IndexQuery, QueryParts), Failure> {
        let [prefix, start, end, ..] = &mut self.others.0;
        let bytes = |given: &mut Option<Given<'_>>| given.take().as_ref().map(decode).transpose();
        let equal = bytes(&mut self.equal)?;
        let prefix = bytes(prefix)?;
        let parts = QueryParts { equal, start: bytes(start)?, end: bytes(end)?, prefix };
        let query = IndexQuery::new(index, &parts)
            .map_err(|why| Failure::new(Code::InvalidParameter, why))?;
        Ok((self.others.parse(bucket)?, query, parts))
    }
}

/// Decodes form encoding: `+` is a space, and `%XX` any byte.
fn decode(Given { name, text }: &Given<'_>) -> Result<Bytes, Failure> {
    let spaced = text.replace('+', " ");
    let decoded = percent_decode(spaced.as_bytes()).ok_or_else(|| {
        let detail = format!(
            "{name}: a % is not followed by two hex digits; write a percent sign itself as %25"
        );
        Failure::new(Code::InvalidParameter, detail)
    });
    Ok(Bytes::from(decoded?.into_owned()))
}

fn parse_limit(Given { name, text }: &Given<'_>, most: usize) -> Result<usize, Failure> {
    let is_number = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let limit = is_number.then(|| text.parse().ok()).flatten();
    limit.filter(|limit| (1..=most).contains(limit)).ok_or_else(|| {
        let detail = format!("{name} is a whole number from 1 to {most}");
        Failure::new(Code::InvalidParameter, detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, bool, &str)]) -> Result<ListOptions, Failure> {
        let mut options = Options::default();
        for (name, is_header, text) in pairs {
            assert!(options.take(name, *is_header, text)?, "{name}");
        }
        options.parse(Bucket::new("b").expect("valid"))
    }

    #[test]
    fn keys_are_form_decoded_to_any_bytes() {
        let asked = parse(&[("prefix", false, "a+b%2B%00%ff/"), ("end", false, "")]);
        let ListOptions { selection, limit, with_values, cursor, .. } = asked.expect("valid");
        assert_eq!(&selection.prefix[..], b"a b+\0\xff/");
        assert_eq!((selection.end, selection.order), (None, Order::Ascending));
        assert_eq!((limit, with_values, cursor), (100, false, None));
    }

    #[test]
    fn an_option_comes_as_a_parameter_or_as_a_header_with_one_value() {
        let asked =
            parse(&[("limit", false, "1000"), ("limit", true, "1000"), ("values", true, "true")]);
        let asked = asked.expect("the same twice");
        assert_eq!((asked.limit, asked.with_values), (1_000, true));
        assert!(parse(&[("limit", false, "1"), ("limit", true, "2")]).is_err());
    }

    #[test]
    fn wrong_values_are_refused_by_name() {
        for (name, text) in [
            ("limit", "0"),
            ("limit", "1001"),
            ("limit", "+1"),
            ("limit", ""),
            ("reverse", "yes"),
            ("values", "1"),
            ("start", "%zz"),
        ] {
            let failure = parse(&[(name, false, text)]).expect_err(text);
            assert_eq!(failure.code(), Code::InvalidParameter);
            assert!(failure.detail().starts_with(name), "{}", failure.detail());
        }
        let refused = Options::default().take("sloppy", true, "true").expect_err("not for lists");
        assert_eq!(refused.code(), Code::InvalidParameter);
    }
}
