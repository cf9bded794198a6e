//! Guesses the encoding of a text that is not UTF-8.

use std::io::{BufRead, Read};

use anyhow::{Context as _, bail, ensure};
use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, MACINTOSH, UTF_8, WINDOWS_1252};

use super::Lines;
use crate::source::Input;
use starling_admin::errors::WrongUsage;

/// The text is examined line by line. Longer lines are split into pieces of about this size.
const PIECE_BYTES: u64 = 1 << 20;

/// The size of the non-UTF-8 sample on which the guess is based.
const SAMPLE_BYTES: usize = 1 << 20;

/// Top-level domains to give the detector as hints. Texts from these countries often use legacy encodings.
const COUNTRIES: [&[u8]; 3] = [b"pl", b"ru", b"jp"];

/// How many encodings an error shows.
const MAX_SHOWN: usize = 4;

/// Encoding statistics of a whole text.
#[derive(Default)]
pub(super) struct Survey {
    /// How many characters beyond ASCII are valid UTF-8, and how many bytes are not.
    valid: u64,
    invalid: u64,
    /// The first line that is not UTF-8, with its number.
    first: Option<(u64, Vec<u8>)>,
    /// Lines that are not UTF-8.
    sample: Vec<u8>,
}

impl Survey {
    pub(super) fn of(mut input: Input) -> anyhow::Result<Self> {
        let (mut survey, mut lines, mut piece) = (Self::default(), Lines::default(), Vec::new());
        loop {
            piece.clear();
            let mut next = (&mut input).take(PIECE_BYTES);
            next.read_until(b'\n', &mut piece).context("can't read the file")?;
            // Don't split a character.
            while piece.last().is_some_and(|last| !last.is_ascii()) {
                let mut one = (&mut input).take(1);
                if one.read_to_end(&mut piece).context("can't read the file")? == 0 {
                    break;
                }
            }
            if piece.is_empty() {
                return Ok(survey);
            }
            survey.add(&piece, lines);
            lines.pass(&piece);
        }
    }

    fn add(&mut self, piece: &[u8], lines: Lines) {
        if piece.is_ascii() {
            return;
        }
        let invalid_before = self.invalid;
        for chunk in piece.utf8_chunks() {
            self.valid +=
                chunk.valid().chars().filter(|character| !character.is_ascii()).count() as u64;
            self.invalid += chunk.invalid().len() as u64;
        }
        if self.invalid == invalid_before {
            return;
        }
        if self.first.is_none() {
            self.first = Some(first_line(piece, lines));
        }
        let room = SAMPLE_BYTES.saturating_sub(self.sample.len());
        self.sample.extend_from_slice(&piece[..piece.len().min(room)]);
    }

    /// Rejects a text that is declared as UTF-8 but has invalid bytes.
    pub(super) fn expect_utf_8(&self) -> anyhow::Result<&'static Encoding> {
        let line = self.first.as_ref().map_or(0, |(line, _)| *line);
        ensure!(self.invalid == 0, "line {line}: some bytes are not valid UTF-8");
        Ok(UTF_8)
    }

    /// Tells the operator of a guessed encoding other than UTF-8.
    pub(super) fn remark(&self) -> Option<String> {
        let (line, text) = self.first.as_ref()?;
        let shown = show(WINDOWS_1252, text).unwrap_or_default();
        Some(format!(
            "the file is not UTF-8, and is read as windows-1252 (line {line}: {shown}); --encoding names another encoding"
        ))
    }

    /// The encoding that the text has most likely.
    ///
    /// # Errors
    /// The text is probably neither UTF-8 nor Windows-1252. The error shows its first non-UTF-8 line in several
    /// encodings.
    pub(super) fn encoding(&self) -> anyhow::Result<&'static Encoding> {
        let Some((line, text)) = &self.first else { return Ok(UTF_8) };
        // Treat the file as damaged UTF-8 only if valid characters far outnumber invalid bytes. Windows-1252 text can
        // contain a little valid UTF-8 by chance, such as the É® of NESTLÉ®.
        if self.valid > 4 * self.invalid {
            bail!(
                "line {line}: some bytes are not valid UTF-8, though the file is UTF-8 elsewhere"
            );
        }
        let likely = likely(&self.sample);
        if likely.first() == Some(&WINDOWS_1252) {
            return Ok(WINDOWS_1252);
        }
        let mut readings: Vec<(&str, String)> = Vec::new();
        for encoding in likely {
            let reading = show(encoding, text);
            let is_new = |reading: &String| readings.iter().all(|(_, other)| other != reading);
            if let Some(reading) = reading.filter(is_new) {
                readings.push((encoding.name(), reading));
            }
        }
        let readings = readings.iter().take(MAX_SHOWN);
        let readings: Vec<String> =
            readings.map(|(name, reading)| format!("{reading} ({name})")).collect();
        Err(WrongUsage(format!(
            "the file is not UTF-8: name its encoding with --encoding NAME. Line {line} could be: {}. If none is right, \
             save the file as UTF-8",
            readings.join(", or ")
        ))
        .into())
    }
}

/// Finds the first non-UTF-8 line in `piece`. Returns its line number and an excerpt.
fn first_line(piece: &[u8], mut lines: Lines) -> (u64, Vec<u8>) {
    let is_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
    let at = std::str::from_utf8(piece).map_or_else(|error| error.valid_up_to(), str::len);
    lines.pass(&piece[..at]);
    let start = piece[..at].iter().rposition(is_end).map_or(0, |end| end + 1);
    let end = piece[at..].iter().position(is_end).map_or(piece.len(), |end| at + end);
    // Keep only the part around the invalid byte.
    let (start, end) = (start.max(at.saturating_sub(40)), end.min(at + 40));
    (lines.next(), piece[start..end].to_vec())
}

/// Decodes a line for display; `None` if it is invalid in this encoding.
fn show(encoding: &'static Encoding, line: &[u8]) -> Option<String> {
    let text = encoding.decode_without_bom_handling_and_without_replacement(line)?;
    // Control characters would not be seen, or change the terminal.
    let visible = |character: char| if character.is_control() { '\u{fffd}' } else { character };
    Some(format!("\"{}\"", text.trim().chars().map(visible).collect::<String>()))
}

/// The encodings that a text may have, the most likely one first.
fn likely(sample: &[u8]) -> Vec<&'static Encoding> {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(sample, true);
    let guess = |country| detector.guess(country, Utf8Detection::Deny);
    let letters = Letters::of(sample);
    let mut likely = Vec::new();
    if letters.are_misplaced() {
        likely.push(MACINTOSH);
    } else if letters.are_none {
        likely.push(WINDOWS_1252);
    }
    likely.push(guess(None));
    likely.extend(COUNTRIES.map(|country| guess(Some(country))));
    likely.push(WINDOWS_1252);
    let mut seen = Vec::new();
    likely.retain(|encoding| {
        let is_new = !seen.contains(encoding);
        seen.push(*encoding);
        is_new
    });
    likely
}

/// Statistics of the non-ASCII bytes, read as Windows-1252. They are needed because the detector does not know the DOS
/// and old Mac encodings, which Excel still writes.
#[derive(Debug, Default)]
struct Letters {
    /// True if all non-ASCII bytes are standalone symbols such as £ and °, which say nothing about the language.
    are_none: bool,
    /// Symbols inside words, and undefined bytes.
    misplaced: u64,
    /// Counts of uncommon letters such as Š and Ÿ (`rare`), and of the other letters (`usual`).
    rare: u64,
    usual: u64,
}

impl Letters {
    fn of(sample: &[u8]) -> Self {
        let is_letter = |byte: Option<&u8>| {
            byte.is_some_and(|byte| byte.is_ascii_alphabetic() || *byte >= 0xc0)
        };
        let mut letters = Self { are_none: true, ..Self::default() };
        for (at, byte) in sample.iter().enumerate().filter(|(_, byte)| !byte.is_ascii()) {
            let before = at.checked_sub(1).and_then(|at| sample.get(at));
            let after = sample.get(at + 1);
            let (follows, precedes) = (is_letter(before), is_letter(after));
            let is_misplaced = match byte {
                0x81 | 0x8d | 0x8f | 0x90 | 0x9d => true,
                // Opening quotes: ‚ „ ‘ “
                0x82 | 0x84 | 0x91 | 0x93 => follows,
                // ƒ … † ‡ ˆ ‰ ‹ ” • ˜ ™ ›
                0x83 | 0x85..=0x89 | 0x8b | 0x94 | 0x95 | 0x98 | 0x99 | 0x9b => follows && precedes,
                _ => false,
            };
            letters.misplaced += u64::from(is_misplaced);
            letters.rare +=
                u64::from(matches!(byte, 0x8a | 0x8c | 0x8e | 0x9a | 0x9c | 0x9e | 0x9f));
            letters.usual += u64::from(*byte >= 0xc0);
            let touches = |byte: Option<&u8>| byte.is_some_and(|byte| !byte.is_ascii());
            // Don't count the ° of "20 °C" as a letter. It is the same byte in most encodings, so it says nothing about
            // the file's encoding.
            let touches_letter = follows || (precedes && *byte != 0xb0);
            let is_letter = *byte >= 0xc0 || touches_letter || touches(before) || touches(after);
            letters.are_none &= !is_letter;
        }
        letters
    }

    fn are_misplaced(&self) -> bool {
        self.misplaced + self.rare > self.usual && !self.are_none
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guess(bytes: &[u8]) -> Result<&'static str, String> {
        let survey = Survey::of(Box::new(std::io::Cursor::new(bytes.to_vec()))).expect("read");
        survey.encoding().map(Encoding::name).map_err(|error| error.to_string())
    }

    fn table(encoding: &str, rows: &str) -> Vec<u8> {
        let encoding = Encoding::for_label(encoding.as_bytes()).expect(encoding);
        let (bytes, _, has_lost) = encoding.encode(rows);
        assert!(!has_lost, "{rows}");
        [b"id;name\n", &*bytes].concat()
    }

    #[test]
    fn western_texts_are_windows_1252() {
        for rows in [
            "1;Zoë",
            "1;René\n2;Crème brûlée",
            "1;Müller;Straße 5",
            "1;São Paulo",
            "1;5 €\n2;£7\n3;20 °C",
            "1;it’s “quoted” – and…",
            "1;l’eau",
            "1;NESTLÉ®;Crème",
            "1;Ñandú\n2;œuvre",
        ] {
            assert_eq!(guess(&table("windows-1252", rows)), Ok("windows-1252"), "{rows}");
        }
        assert_eq!(guess("id;name\n1;Łódź\n".as_bytes()), Ok("UTF-8"));
    }

    #[test]
    fn other_encodings_are_rejected_with_a_decoded_sample() {
        for (encoding, name) in [
            ("windows-1250", "Łódź"),
            ("windows-1250", "Dvořák"),
            ("iso-8859-2", "Łódź, Gdańsk"),
            ("windows-1251", "Москва"),
            ("koi8-r", "Москва"),
            ("windows-1253", "Αθήνα"),
            ("shift_jis", "東京"),
            ("gbk", "北京"),
            ("macintosh", "Müller"),
            ("macintosh", "Zoë"),
            ("macintosh", "Crème brûlée"),
        ] {
            let error = guess(&table(encoding, &format!("0;a\n1;{name}\n"))).expect_err(name);
            assert!(error.contains("Line 3 could be: "), "{error}");
            assert!(error.contains(&format!("\"1;{name}\"")), "{encoding}: {error}");
        }
    }

    #[test]
    fn a_few_wrong_bytes_in_a_text_that_is_utf_8_are_refused() {
        let stray = [b"id,a\n1,Ren\xe9\n2,".as_slice(), "Zoë, Noël, Léa\n3,é ü\n".as_bytes()];
        let why = "line 2: some bytes are not valid UTF-8, though the file is UTF-8 elsewhere";
        assert_eq!(guess(&stray.concat()), Err(why.into()));
    }

    #[test]
    fn no_character_is_cut_in_a_long_line() {
        for shift in 0..3 {
            let text = format!("{}{}", "-".repeat(shift), "€".repeat((1 << 20) / 3 + 9));
            assert_eq!(guess(text.as_bytes()), Ok("UTF-8"), "{shift}");
        }
    }
}
