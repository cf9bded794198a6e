//! Reads numbers as spreadsheets show them, and writes them as JSON with the same digits.

/// The characters that group digits in every locale: spaces and apostrophes.
const GROUP_MARKS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The character before the decimals. The other one may group thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecimalMark {
    Point,
    Comma,
}

/// A cell that is split into its sign, its unit and its digits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Amount<'a> {
    is_negative: bool,
    /// A percent sign, or the symbol of a currency.
    pub(super) unit: Option<char>,
    digits: &'a str,
}

impl<'a> Amount<'a> {
    pub(super) fn of(cell: &'a str) -> Self {
        let is_unit = |it: &char| "%$£¥".contains(*it) || ('₠'..='₿').contains(it);
        let unit = cell.chars().find(is_unit);
        let without_unit = |text: &'a str| {
            let rest = unit.and_then(|unit| text.strip_prefix(unit).or(text.strip_suffix(unit)));
            rest.unwrap_or(text).trim()
        };
        // The unit may stand on either side of the sign. Accountants write a negative amount in brackets.
        let signed = without_unit(cell);
        let in_brackets = signed.strip_prefix('(').and_then(|it| it.strip_suffix(')'));
        let negative = in_brackets.or(signed.strip_prefix(['-', '−']));
        let digits = without_unit(negative.or(signed.strip_prefix('+')).unwrap_or(signed));
        Self { is_negative: negative.is_some(), unit, digits }
    }

    /// Whether it begins like the code `01067`. A JSON number can't keep that zero.
    pub(super) fn has_leading_zero(self) -> bool {
        matches!(self.digits.as_bytes(), [b'0', b'0'..=b'9', ..])
    }

    /// The JSON number. `None` if the cell is no number with this decimal mark.
    pub(super) fn json(self, mark: DecimalMark) -> Option<String> {
        let (decimal, group) = if mark == DecimalMark::Point { ('.', ',') } else { (',', '.') };
        let (digits, exponent) =
            self.digits.split_at(self.digits.find(['e', 'E']).unwrap_or(self.digits.len()));
        let (whole, fraction) = digits.split_once(decimal).unwrap_or((digits, ""));
        let mut whole = ungrouped(whole, group)?;
        let mut fraction = fraction.to_owned();
        let all = [&*whole, &fraction].concat();
        if all.is_empty() || !all.bytes().all(|it| it.is_ascii_digit()) {
            return None;
        }
        if self.unit == Some('%') {
            whole.insert_str(0, "00");
            fraction.insert_str(0, &whole.split_off(whole.len() - 2));
        }
        let whole = Some(whole.trim_start_matches('0')).filter(|it| !it.is_empty()).unwrap_or("0");
        let sign = if self.is_negative { "-" } else { "" };
        let point = if fraction.is_empty() { "" } else { "." };
        let json = format!("{sign}{whole}{point}{fraction}{exponent}");
        json.parse().is_ok_and(f64::is_finite).then_some(json)
    }

    /// The decimal mark, if the cell is a number with only one of them.
    pub(super) fn evident_mark(self) -> Option<DecimalMark> {
        match (self.json(DecimalMark::Point), self.json(DecimalMark::Comma)) {
            (Some(_), None) => Some(DecimalMark::Point),
            (None, Some(_)) => Some(DecimalMark::Comma),
            _ => None,
        }
    }
}

/// Joins the groups of a whole number. The last group has three digits. The groups before it may have two, as in India.
fn ungrouped(whole: &str, mark: char) -> Option<String> {
    let mark = whole.chars().find(|it| GROUP_MARKS.contains(it)).unwrap_or(mark);
    let groups = Vec::from_iter(whole.split(mark));
    let is_grouped = match &groups[..] {
        [first, middle @ .., last] => {
            (1..=3).contains(&first.len())
                && !first.starts_with('0')
                && (middle.iter().all(|it| it.len() == 3) || middle.iter().all(|it| it.len() == 2))
                && last.len() == 3
        }
        _ => true,
    };
    is_grouped.then(|| groups.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_keeps_its_digits_with_either_decimal_mark() {
        for (cell, json) in [
            ("0", Some("0")),
            ("+7", Some("7")),
            ("123456789012345678901234567890", Some("123456789012345678901234567890")),
            ("−1.50", Some("-1.50")),
            (".5", Some("0.5")),
            ("1,234,567.89", Some("1234567.89")),
            ("12,34,567", Some("1234567")),
            ("1\u{202f}234.5", Some("1234.5")),
            ("1'234", Some("1234")),
            ("1.5E+03", Some("1.5E+03")),
            ("-$1,234.50", Some("-1234.50")),
            ("($5.00)", Some("-5.00")),
            ("$ (5.00)", Some("-5.00")),
            ("-9.99\u{a0}€", Some("-9.99")),
            ("7%", Some("0.07")),
            ("112.5 %", Some("1.125")),
            ("1,5", None),
            ("0,123", None),
            ("1.2.3", None),
            ("1 234,567", None),
            ("-", None),
            (".", None),
            ("--1", None),
            ("1e", None),
            ("1e999", None),
            ("$5€", None),
            ("7 kg", None),
            ("NaN", None),
            ("2026-12-19", None),
        ] {
            assert_eq!(Amount::of(cell).json(DecimalMark::Point).as_deref(), json, "{cell}");
            let swapped = cell.replace(',', "_").replace('.', ",").replace('_', ".");
            assert_eq!(Amount::of(&swapped).json(DecimalMark::Comma).as_deref(), json, "{swapped}");
        }
    }
}
