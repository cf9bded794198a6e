//! The user's options for reading a file.

use encoding_rs::Encoding;

use super::duplicates::Duplicates;
use super::keying::Pad;
use super::table::backslashes::Escape;
use super::table::layout::Spaces;
use super::table::typed::ColumnTypes;
use starling_types::shell;

/// How a file is read. Most options settle a doubt, for which the file would be refused.
#[derive(Clone, Copy, Debug, Default)]
pub struct About<'a> {
    /// The columns or fields that make up the key.
    pub keys: &'a [String],
    pub pads: &'a [Pad],
    /// Accepts numbers in keys that sort wrongly, or end in `.0`.
    pub has_keys_as_written: bool,
    /// The column or field with the expiry dates.
    pub expires: Option<&'a str>,
    pub types: ColumnTypes<'a>,
    pub sheet: Option<&'a str>,
    pub encoding: Option<&'static Encoding>,
    /// The dialects that a CSV file may have. Empty for all.
    pub escapes: &'a [Escape],
    /// How many rows at the end of a table are not data.
    pub footer_rows: Option<usize>,
    pub spaces: Option<Spaces>,
    pub duplicates: Option<Duplicates>,
    /// Accepts an export without its end, and short rows.
    pub is_partial: bool,
}

impl About<'_> {
    /// The options that change what is stored, as flags in a fixed order.
    pub(super) fn flags(&self) -> String {
        let flag = |name: &str, value: &str| format!("--{name} {}", shell::quote(value));
        let choice =
            |name: &str, it: &dyn std::fmt::Debug| format!("--{name} {it:?}").to_lowercase();
        let mut flags = Vec::new();
        flags
            .extend(self.pads.iter().map(|it| flag("pad", &format!("{}={}", it.field, it.digits))));
        flags.extend(self.expires.map(|it| flag("expires", it)));
        flags.extend(self.types.numbers.iter().map(|it| flag("number", it)));
        flags.extend(self.types.booleans.iter().map(|it| flag("boolean", it)));
        flags.extend(self.types.decimal_mark.map(|it| choice("decimal-mark", &it)));
        flags.extend(self.sheet.map(|it| flag("sheet", it)));
        flags.extend(self.encoding.map(|it| flag("encoding", it.name())));
        flags.extend(Escape::name_of(self.escapes).map(|it| flag("escape", it)));
        flags.extend(self.footer_rows.map(|it| choice("skip-footer", &it)));
        flags.extend(self.spaces.map(|it| choice("spaces", &it)));
        flags.extend(self.duplicates.map(|it| choice("duplicates", &it)));
        flags.sort();
        let keys = self.keys.iter().map(|it| flag("key", it));
        Vec::from_iter(keys.chain(flags)).join(" ")
    }
}
