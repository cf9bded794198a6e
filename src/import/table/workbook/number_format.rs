//! Excel number formats that show more than the plain number.
//!
//! A format displays a number either as a code (`00501`, `INV-7`) or as a decorated amount (`$1,234.50`, `25%`). Codes
//! are imported as displayed, and amounts as plain numbers.

use super::MAX_EXACT;

/// How a format shows a number.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Shown {
    /// As a plain number, possibly rounded, or with separators or a sign.
    Number,
    /// With a unit, a currency or another text.
    Decorated(String),
    Code(String),
}

/// A parsed format, such as `[<=99999]00000;00000\-0000`.
#[derive(Debug)]
pub(super) struct NumberFormat(Vec<Section>);

/// One of the semicolon-separated parts of a format.
#[derive(Debug, Default)]
struct Section {
    /// The text within the brackets, such as `<=99999`.
    condition: Option<String>,
    parts: Vec<FormatPart>,
    /// It has decimals, thousands, an exponent, a fraction, a percent sign or a currency.
    is_amount: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FormatPart {
    /// The placeholder `0`: shows a digit, or a leading zero if the number is too short.
    Zero,
    /// A placeholder such as `#`: shows a digit, or nothing if the number is too short.
    Digit,
    Literal(char),
}

impl NumberFormat {
    pub(super) fn parse(code: &str) -> Self {
        let mut sections = Vec::new();
        let mut section = Section::default();
        let code = code.replace("General", "#").replace("GENERAL", "#");
        let mut chars = code.chars();
        while let Some(next) = chars.next() {
            let mut until = |end| chars.by_ref().take_while(|it| *it != end).collect::<String>();
            match next {
                ';' => sections.push(std::mem::take(&mut section)),
                '"' => section.parts.extend(until('"').chars().map(FormatPart::Literal)),
                '[' => section.add_bracket(until(']')),
                '\\' => section.parts.extend(chars.next().map(FormatPart::Literal)),
                // Padding directives. Skip the next character, which is their argument.
                '_' | '*' => drop(chars.next()),
                '0' => section.parts.push(FormatPart::Zero),
                '#' | '?' | '@' => section.parts.push(FormatPart::Digit),
                '.' | ',' | '/' | 'E' | 'e' => section.is_amount = true,
                other => section.parts.push(FormatPart::Literal(other)),
            }
        }
        sections.push(section);
        Self(sections)
    }

    pub(super) fn show(&self, number: f64) -> Shown {
        let Some(section) = self.section_of(number) else { return Shown::Number };
        if self.has_code_for(number) {
            let digits = format!("{:.0}", number.abs());
            let code = section.render(&digits);
            return if code == digits { Shown::Number } else { Shown::Code(code) };
        }
        let unit: String =
            literals(&section.parts).filter(|it| !" \u{a0}+-(),.'".contains(*it)).collect();
        if unit.is_empty() { Shown::Number } else { Shown::Decorated(unit) }
    }

    pub(super) fn has_code_for(&self, number: f64) -> bool {
        let is_whole = number.fract() == 0.0 && (0.0..=MAX_EXACT).contains(&number);
        is_whole && self.section_of(number).is_some_and(Section::is_code)
    }

    pub(super) fn is_plain_for(&self, number: f64) -> bool {
        self.section_of(number)
            .is_none_or(|it| !it.is_amount && literals(&it.parts).all(|it| it == ' '))
    }

    fn section_of(&self, number: f64) -> Option<&Section> {
        if self.0.iter().any(|section| section.condition.is_some()) {
            return self.0.iter().find(|section| section.applies_to(number));
        }
        let at = if number == 0.0 { 2 } else { usize::from(number < 0.0) };
        self.0.get(at).or(self.0.first())
    }
}

impl Section {
    /// Brackets hold a condition, a currency with its country, or a colour.
    fn add_bracket(&mut self, text: String) {
        if let Some(currency) = text.strip_prefix('$') {
            let symbol = currency.split('-').next().unwrap_or_default();
            self.is_amount |= !symbol.is_empty();
            self.parts.extend(symbol.chars().map(FormatPart::Literal));
        } else if text.starts_with(['<', '>', '=']) {
            self.condition = Some(text);
        }
    }

    fn applies_to(&self, number: f64) -> bool {
        let Some(condition) = &self.condition else { return true };
        let limit = condition.trim_start_matches(['<', '>', '=']);
        let order = limit.trim().parse().ok().and_then(|limit: f64| number.partial_cmp(&limit));
        order.is_some_and(|order| {
            condition.contains(match order {
                std::cmp::Ordering::Less => '<',
                std::cmp::Ordering::Equal => '=',
                std::cmp::Ordering::Greater => '>',
            })
        })
    }

    /// Whether the section displays a code rather than an amount. A code has leading zeros, or a prefix such as `INV-`.
    /// Other literal text is not enough, because it may be a unit or a currency.
    fn is_code(&self) -> bool {
        let is_digit = |part: &FormatPart| !matches!(part, FormatPart::Literal(_));
        let (Some(first), Some(last)) =
            (self.parts.iter().position(is_digit), self.parts.iter().rposition(is_digit))
        else {
            return false;
        };
        let prefix: String = literals(&self.parts[..first]).collect();
        let suffix: String = literals(&self.parts[last..]).collect();
        let has_unit = (suffix.starts_with(' ') && !suffix.trim().is_empty())
            || literals(&self.parts).any(|it| "%°$¢£¥".contains(it) || ('₠'..='₿').contains(&it));
        let has_zeros = self.parts[..last].contains(&FormatPart::Zero) || prefix.ends_with('0');
        let has_prefix =
            prefix.contains(char::is_alphanumeric) && prefix.ends_with(['-', '/', '_', '#']);
        !self.is_amount && !has_unit && (has_zeros || has_prefix)
    }

    /// Fills in the digits from the right. The first placeholder takes all that remain.
    fn render(&self, digits: &str) -> String {
        let first = self.parts.iter().position(|part| !matches!(part, FormatPart::Literal(_)));
        let mut digits = digits.chars().rev();
        let mut reversed = Vec::new();
        for (at, part) in self.parts.iter().enumerate().rev() {
            match part {
                FormatPart::Zero => reversed.push(digits.next().unwrap_or('0')),
                FormatPart::Digit => reversed.extend(digits.next()),
                FormatPart::Literal(literal) => reversed.push(*literal),
            }
            if Some(at) == first {
                reversed.extend(digits.by_ref());
            }
        }
        reversed.into_iter().rev().collect::<String>().trim().to_owned()
    }
}

fn literals(parts: &[FormatPart]) -> impl Iterator<Item = char> {
    parts.iter().filter_map(|part| match part {
        FormatPart::Literal(literal) => Some(*literal),
        FormatPart::Zero | FormatPart::Digit => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_rendered_as_the_cell_shows_them() {
        for (format, number, code) in [
            ("00000", 501.0, "00501"),
            ("00000", 0.0, "00000"),
            (r"000\-00\-0000", 12_345_678.0, "012-34-5678"),
            (r"000\.000\-00", 1_234.0, "000.012-34"),
            (r#""INV-"0"#, 1_234.0, "INV-1234"),
            (r#""K"000"#, 7.0, "K007"),
            (r"\0#", 301_234.0, "0301234"),
            (r###"0#" "##" "##"###, 12_345.0, "01 23 45"),
            (r"[<=99999]00000;00000\-0000", 501.0, "00501"),
            (r"[<=99999]00000;00000\-0000", 5_011_234.0, "00501-1234"),
            ("[Red][$-407]000_)", 7.0, "007"),
        ] {
            assert_eq!(
                NumberFormat::parse(format).show(number),
                Shown::Code(code.into()),
                "{format}"
            );
        }
    }

    #[test]
    fn amounts_stay_numbers() {
        let plain = r"General|@|0|0.00|000.0|#,##0|#\ ##0|0.00E+00|# ?/?|+0;-0|00|#,##0_);(#,##0)";
        for format in plain.split('|') {
            assert_eq!(NumberFormat::parse(format).show(1_234.0), Shown::Number, "{format}");
        }
        for number in [-5.0, 1.5, 1e300] {
            assert_eq!(NumberFormat::parse("00000").show(number), Shown::Number, "{number}");
        }
        let decorated = r#"0%|00%|$00|"EUR "0|00" kg"|#,##0.00\ [$€-407]|General" m"|"yes";;"no""#;
        for format in decorated.split('|') {
            assert!(
                matches!(NumberFormat::parse(format).show(7.0), Shown::Decorated(_)),
                "{format}"
            );
        }
    }
}
