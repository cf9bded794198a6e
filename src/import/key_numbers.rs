//! Finds numbers in keys that would sort wrongly, or that a program has written as `7.0`.

use anyhow::{bail, ensure};

use super::keying::{KEY_SEPARATOR, KeyNumber, Keying};
use starling_types::shell;

/// Where a bucket lists its keys in order.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    pub(super) is_exact: bool,
    pub(super) group_by: Option<String>,
}

/// Observes each part of the keys of a file.
pub(super) struct KeyNumbers<'a> {
    keying: &'a Keying,
    order: &'a KeyOrder,
    parts: Vec<PartSurvey>,
}

#[derive(Clone, Default)]
struct PartSurvey {
    has_text: bool,
    /// A number that ends in `.0`.
    float: Option<String>,
    has_other_number: bool,
    /// A number such as `4.00638E+12`.
    rounded: Option<String>,
    /// The first number whose order matters, and its digits before the point.
    first: Option<(String, usize)>,
    /// A number that does not sort with `first`.
    misfit: Option<String>,
    most_digits: usize,
}

impl<'a> KeyNumbers<'a> {
    pub(super) fn new(keying: &'a Keying, order: &'a KeyOrder) -> Self {
        Self { keying, order, parts: vec![PartSurvey::default(); keying.fields.len()] }
    }

    pub(super) fn add(&mut self, key_parts: &[String]) {
        let mut before = String::new();
        for (text, survey) in key_parts.iter().zip(&mut self.parts) {
            // The part that names a group has no order, because groups are spread over the partitions.
            let is_in_group = self.order.group_by.as_ref().is_some_and(|it| before.contains(it));
            survey.add(text, self.order.is_exact || is_in_group);
            before.extend([text, KEY_SEPARATOR]);
        }
    }

    /// Fails for a part that has only numbers, if those are doubtful and not padded.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        for ((field, pad), part) in
            self.keying.fields.iter().zip(&self.keying.pads).zip(&self.parts)
        {
            if let Some(rounded) = &part.rounded {
                bail!(
                    "{field:?} has keys such as {rounded}, so a spreadsheet may have cut their digits. Save that column as \
                     text, or accept them with --keys-as-written"
                );
            }
            if pad.is_some() || part.has_text {
                continue;
            }
            let pad =
                |digits: usize| format!("--pad {}", shell::quote(format!("{field}={digits}")));
            if let Some(((first, _), misfit)) = part.first.as_ref().zip(part.misfit.as_ref()) {
                ensure!(
                    !first.starts_with('-') && !misfit.starts_with('-'),
                    "{field:?} has numbers such as {first} and {misfit}. This bucket sorts keys as text, which reverses \
                     negative numbers. Add an offset to them, or accept that order with --keys-as-written"
                );
                bail!(
                    "{field:?} has numbers such as {first} and {misfit}. This bucket sorts keys as text, so 10 comes \
                     before 9. Add leading zeros with {} or more, or accept that order with --keys-as-written",
                    pad(part.most_digits)
                );
            }
            if let Some(float) = part.float.as_ref().filter(|_| !part.has_other_number) {
                bail!(
                    "{field:?} has whole numbers that are written like {float}. Remove the decimals from the keys with \
                     {}, or keep them with --keys-as-written",
                    pad(0)
                );
            }
        }
        Ok(())
    }
}

impl PartSurvey {
    fn add(&mut self, text: &str, is_sorted: bool) {
        let Some(number) = KeyNumber::parse(text) else {
            self.has_text = true;
            if text.contains("E+") && text.parse::<f64>().is_ok() {
                self.rounded.get_or_insert_with(|| text.to_owned());
            }
            return;
        };
        if number.has_idle_fraction() {
            self.float.get_or_insert_with(|| text.to_owned());
        } else {
            self.has_other_number = true;
        }
        if !is_sorted {
            return;
        }
        let digits = number.whole.len();
        self.most_digits = self.most_digits.max(digits);
        let (first, first_digits) = self.first.get_or_insert_with(|| (text.to_owned(), digits));
        let is_first_misfit = self.misfit.is_none() && digits != *first_digits;
        if is_first_misfit || (number.is_negative && text != first) {
            self.misfit = Some(text.to_owned());
        }
    }
}
