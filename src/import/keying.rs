//! Gives a row or a JSON object its key and its expiry date.

use anyhow::{Context as _, bail, ensure};

use super::options::About;
use super::place::Place;
use super::reading::FoundEntry;
use super::short;
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;
use starling_types::dates;

/// Joins the parts of a key that is built from several columns or fields.
pub(super) const KEY_SEPARATOR: &str = "/";

/// The years 2001 to 5138. Smaller numbers may be durations, and larger ones milliseconds.
const EPOCH_SECONDS: std::ops::Range<u64> = 1_000_000_000..100_000_000_000;

/// The width of the numbers in one part of the key.
#[derive(Clone, Debug)]
pub struct Pad {
    pub field: String,
    /// 0 allows any width, and adds no zeros.
    pub digits: usize,
}

/// The fields that have the key and the expiry date.
#[derive(Clone, Debug)]
pub(super) struct Keying {
    pub(super) fields: Vec<String>,
    /// The width for each of `fields`.
    pub(super) pads: Vec<Option<usize>>,
    pub(super) expires: Option<String>,
}

/// A decimal number in a key.
pub(super) struct KeyNumber<'a> {
    pub(super) is_negative: bool,
    pub(super) whole: &'a str,
    pub(super) fraction: Option<&'a str>,
}

impl<'a> KeyNumber<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let mut halves = text.strip_prefix('-').unwrap_or(text).splitn(2, '.');
        let is_digits = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
        let whole = halves.next()?;
        let fraction = halves.next();
        let number = Self { is_negative: text.starts_with('-'), whole, fraction };
        (is_digits(whole) && fraction.is_none_or(is_digits)).then_some(number)
    }

    /// Whether it is a whole number with decimals, such as `7.0`.
    pub(super) fn has_idle_fraction(&self) -> bool {
        self.fraction.is_some_and(|it| it.bytes().all(|byte| byte == b'0'))
    }
}

impl Keying {
    pub(super) fn of(about: &About<'_>) -> Result<Self, WrongUsage> {
        if let Some(pad) = about.pads.iter().find(|pad| !about.keys.contains(&pad.field)) {
            return Err(WrongUsage(format!("--pad names {:?}, but no --key does", pad.field)));
        }
        let pad = |key: &String| about.pads.iter().rfind(|it| it.field == *key).map(|it| it.digits);
        Ok(Self {
            fields: about.keys.to_vec(),
            pads: about.keys.iter().map(pad).collect(),
            expires: about.expires.map(str::to_owned),
        })
    }

    /// Builds the entry that stores `json`. `key_parts` and `expiry` are the texts of the fields. An empty `expiry`
    /// means none.
    pub(super) fn entry(
        &self,
        key_parts: Vec<String>,
        expiry: &str,
        json: String,
        place: Place,
    ) -> anyhow::Result<FoundEntry> {
        let mut parts = Vec::new();
        for (part, pad) in key_parts.iter().zip(&self.pads) {
            parts.push(pad.map_or_else(|| Ok(part.clone()), |digits| padded(part, digits))?);
        }
        let key = Some(parts.join(KEY_SEPARATOR));
        let expires = (!expiry.is_empty()).then(|| expiry_date(expiry)).transpose()?;
        // Double the size as an upper bound, because the request escapes each quote of the JSON with a backslash.
        let sent_bytes = 2 * json.len();
        let entry = Entry { key, json: Some(json), expires, ..Entry::default() };
        Ok(FoundEntry { key_parts, ..FoundEntry::new(entry, place, sent_bytes) })
    }
}

fn padded(part: &str, digits: usize) -> anyhow::Result<String> {
    let number = KeyNumber::parse(part);
    let number = number.with_context(|| format!("--pad needs numbers, not {:?}", short(part)))?;
    let KeyNumber { whole, .. } = number;
    ensure!(
        digits == 0 || !number.is_negative,
        "{part} is negative, and no padding sorts such numbers; use --keys-as-written instead of --pad"
    );
    ensure!(
        digits == 0 || whole.len() <= digits,
        "{part} has more than the {digits} digits of --pad"
    );
    let sign = if number.is_negative { "-" } else { "" };
    let fraction = number.fraction.filter(|_| !number.has_idle_fraction());
    let fraction = fraction.map(|it| format!(".{it}")).unwrap_or_default();
    Ok(format!("{sign}{whole:0>digits$}{fraction}"))
}

/// Converts seconds since 1970 to RFC 3339, which passes unchanged.
fn expiry_date(text: &str) -> anyhow::Result<String> {
    if dates::parse(text).is_ok() {
        return Ok(text.to_owned());
    }
    // cqlsh writes the zone without a colon.
    if let Some((time, minutes)) = text.split_at_checked(text.len().saturating_sub(2))
        && let Ok(date) = dates::parse(&format!("{time}:{minutes}"))
    {
        return Ok(dates::shortest_rfc3339(date));
    }
    let number = KeyNumber::parse(text).filter(|it| !it.is_negative);
    match number.and_then(|it| it.whole.parse().ok()) {
        Some(seconds) if EPOCH_SECONDS.contains(&seconds) => {
            Ok(dates::short_rfc3339(seconds * 1_000))
        }
        _ => bail!(
            "--expires can't read {:?}. It takes seconds since 1970 (not milliseconds or a duration), a time with its \
             zone such as 2027-01-01T00:00:00Z, or nothing",
            short(text)
        ),
    }
}
