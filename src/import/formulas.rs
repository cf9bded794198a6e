//! Recognises the cells of a CSV file that a spreadsheet could run as formulas.

/// A formula begins with one of these. Spreadsheets in East Asia also take the full-width forms.
const SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Checks whether a spreadsheet could run the cell.
pub fn could_run(cell: &str) -> bool {
    // Some spreadsheets remove these characters before they look at a cell.
    let cell = cell.trim_matches(|it: char| it.is_whitespace() || it.is_control());
    let has_operand = cell.strip_prefix(SIGNS).is_some_and(|rest| !rest.is_empty());
    has_operand && !is_signed_number(cell) && !is_phone_number(cell)
}

/// Checks whether a part of the cell could run in a spreadsheet that also splits at semicolons and tabs.
pub fn could_run_if_split(cell: &str) -> bool {
    cell.split([';', '\t']).skip(1).any(could_run)
}

/// Accepts the notations of all countries: `-1,234.5`, `-1 234,5`, `+1e-3`, `-5%`.
fn is_signed_number(cell: &str) -> bool {
    let Some(number) = cell.strip_prefix(['+', '-']) else { return false };
    let number = number.trim_suffix('%');
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let exponent = exponent.trim_prefix(['+', '-']);
    has_only_digits(digits, "., \u{a0}\u{202f}") && has_only_digits(exponent, "")
}

/// Whether the cell is a phone number that can't run as a formula. Hyphens and slashes are operators: `+1-555-0100`
/// gives −654. So they are accepted only if an area code in brackets follows the country code, as in
/// `+1 (555) 123-4567`. No valid formula has an opening bracket right after a number.
fn is_phone_number(cell: &str) -> bool {
    let Some(number) = cell.strip_prefix('+') else { return false };
    let ends_with_digit = |text: &str| text.trim_end().ends_with(|it: char| it.is_ascii_digit());
    let has_area_code = number.split_once('(').is_some_and(|(country, _)| ends_with_digit(country));
    let separators = if has_area_code { " \u{a0}.()-/" } else { " \u{a0}.()" };
    has_only_digits(number, separators) && ends_with_digit(number)
}

fn has_only_digits(text: &str, separators: &str) -> bool {
    text.contains(|it: char| it.is_ascii_digit())
        && text.chars().all(|it| it.is_ascii_digit() || separators.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_are_recognised_after_white_space() {
        let cells = "=1+1|=5|-1+2|@SUM(1,2)|+A1|-e1|-inf|-1e|+(49)|+1-555-0100|+1-(555)-0100|+49 30/1234|\
                     +1 (2)+cmd|\t=1|\r=1| \n@A1|\0=1|＝1+1|- item";
        for cell in cells.split('|') {
            assert!(could_run(cell), "{cell:?}");
        }
    }

    #[test]
    fn numbers_phone_numbers_and_texts_are_not_formulas() {
        let cells = "|-|=|a=1|'=1|\ttext|5|-5|-5\n|+0.5|-.5|-1,234.50|-1 234,5|-1.5E-3|-5%|+4930123456|\
                     +49 30 123456|+(49) 30 123456|+1 (555) 123-4567|+33.1.23.45.67.89|030 1234-56";
        for cell in cells.split('|') {
            assert!(!could_run(cell), "{cell:?}");
        }
    }
}
