//! Detects a file's format from its first bytes, and says how to convert unsupported formats.

use anyhow::{anyhow, bail};
use encoding_rs::Encoding;

use crate::csv_export;

const ZIP: &[u8] = b"PK\x03\x04";
/// Workbooks of Excel 97 to 2003, and those with a password.
const OLE: &[u8] = &[0xd0, 0xcf, 0x11, 0xe0, 0xa1, 0xb1, 0x1a, 0xe1];

const AS_CSV: &str = "export it as CSV or JSON";
const UNPACKED: &str = "unpack it first";

/// Unsupported formats: the magic bytes, their offset, the format's name, and the remedy.
const OTHERS: [(&[u8], usize, &str, &str); 23] = [
    (b"BZh", 0, "compressed with bzip2", UNPACKED),
    (b"\xfd7zXZ\0", 0, "compressed with xz", UNPACKED),
    (b"\x04\x22\x4d\x18", 0, "compressed with LZ4", UNPACKED),
    (b"7z\xbc\xaf\x27\x1c", 0, "a 7z archive", UNPACKED),
    (b"ustar", 257, "a tar archive", UNPACKED),
    (
        b"SQLite format 3\0",
        0,
        "an SQLite database",
        "export a table: sqlite3 -csv -header FILE 'SELECT * FROM name'",
    ),
    (b"PAR1", 0, "a Parquet file", AS_CSV),
    (b"Obj\x01", 0, "an Avro file", AS_CSV),
    (b"REDIS0", 0, "a dump of Redis", AS_CSV),
    (
        b"PGDMP",
        0,
        "a dump of PostgreSQL",
        "export a table: psql -c '\\copy name TO file.csv CSV HEADER'",
    ),
    (b"\x6d\xe2\x99\x81", 0, "an archive of mongodump", "export a collection with mongoexport"),
    (b"\x07_id\0", 4, "a BSON file of mongodump", "export the collection with mongoexport"),
    (b"\xe0\x01\x00\xea", 0, "an Amazon Ion file", "export the table as DynamoDB JSON"),
    (b"$ion_1_0", 0, "an Amazon Ion file", "export the table as DynamoDB JSON"),
    (b"%PDF", 0, "a PDF", AS_CSV),
    (
        b"<",
        0,
        "XML or HTML, whatever its name says",
        "open it with a spreadsheet, and save it as CSV",
    ),
    (b"//", 0, "JSON with comments", "remove the comments"),
    (b"```", 0, "Markdown", "remove the lines that begin with ```"),
    (b"-- MySQL dump", 0, "an SQL dump", AS_CSV),
    (b"-- MariaDB dump", 0, "an SQL dump", AS_CSV),
    (b"--\n-- PostgreSQL", 0, "an SQL dump", AS_CSV),
    (b"CREATE TABLE", 0, "an SQL dump", AS_CSV),
    (b"INSERT INTO", 0, "an SQL dump", AS_CSV),
];

/// A file's format, according to its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Workbook,
    Text,
}

/// The format of a text file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextForm {
    Json,
    Table,
}

impl Form {
    /// # Errors
    /// The format is unsupported. The error names it, with a remedy.
    pub(super) fn of(first: &[u8], encoding: Option<&Encoding>) -> anyhow::Result<Self> {
        if first.is_empty() {
            bail!("the file is empty");
        }
        if first.starts_with(ZIP) || first.starts_with(OLE) {
            return Ok(Self::Workbook);
        }
        if is_csv_export(first) {
            return Ok(Self::Text);
        }
        refuse_others(first)?;
        if encoding.is_none() && is_binary(first) {
            bail!(
                "the file is not text: export it as CSV or JSON. If it is UTF-16, add --encoding utf-16le"
            );
        }
        Ok(Self::Text)
    }
}

impl TextForm {
    /// # Errors
    /// The format is unsupported, as for [`Form::of`]. Here `first` has already been decoded to UTF-8.
    pub(super) fn of(first: &[u8]) -> anyhow::Result<Self> {
        let text = first.trim_ascii_start();
        if text.is_empty() {
            bail!("the file is empty");
        }
        if is_csv_export(text) {
            return Ok(Self::Table);
        }
        refuse_others(text)?;
        // A leading `[` alone does not prove JSON, because a CSV column name can begin with one too.
        let behind = text.strip_prefix(b"[").map(<[u8]>::trim_ascii_start);
        let is_list = behind.is_some_and(|rest| rest.is_empty() || matches!(rest[0], b'{' | b']'));
        Ok(if is_list || text.starts_with(b"{") { Self::Json } else { Self::Table })
    }
}

/// Recognises a CSV export by its header. Check this before the other formats, because the export's keys and values may
/// match their magic bytes.
fn is_csv_export(first: &[u8]) -> bool {
    first.starts_with(csv_export::HEADER.as_bytes())
}

/// Whether the data has many control bytes. A few are allowed, because some programs pad text with zeros.
fn is_binary(first: &[u8]) -> bool {
    let is_odd = |byte: &&u8| **byte < b' ' && !byte.is_ascii_whitespace();
    Encoding::for_bom(first).is_none() && 10 * first.iter().filter(is_odd).count() > first.len()
}

fn refuse_others(first: &[u8]) -> anyhow::Result<()> {
    let is_such = |(bytes, at, ..): &&(&[u8], usize, &str, &str)| {
        first.get(*at..).is_some_and(|first| first.starts_with(bytes))
    };
    let known = OTHERS.iter().find(is_such);
    known.map_or(Ok(()), |(_, _, form, remedy)| Err(anyhow!("the file is {form}: {remedy}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_and_workbooks_are_told_apart() {
        for (text, form) in [
            ("\n {\"id\":1}", TextForm::Json),
            ("[\n {\"id\":1}]", TextForm::Json),
            ("[]", TextForm::Json),
            ("[id],name\n1,a", TextForm::Table),
            ("id", TextForm::Table),
        ] {
            assert_eq!(Form::of(text.as_bytes(), None).expect(text), Form::Text);
            assert_eq!(TextForm::of(text.as_bytes()).expect(text), form, "{text}");
        }
        let utf_16: Vec<u8> = "id".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(Form::of(&utf_16, Some(encoding_rs::UTF_16LE)).expect("UTF-16"), Form::Text);
        assert_eq!(Form::of(b"id,name\n1,Ada\0\n", None).expect("a table"), Form::Text);
        assert_eq!(Form::of(b"PK\x03\x04...", None).expect("a workbook"), Form::Workbook);
    }

    #[test]
    fn unsupported_formats_are_reported_with_a_remedy() {
        let tar = [&[b'a'; 257][..], b"ustar\0"].concat();
        for (first, why) in [
            (&b""[..], "the file is empty"),
            (
                b"a\0\x01",
                "the file is not text: export it as CSV or JSON. If it is UTF-16, add --encoding utf-16le",
            ),
            (b"BZh91AY", "the file is compressed with bzip2: unpack it first"),
            (&tar, "the file is a tar archive: unpack it first"),
            (
                b"\x16\0\0\0\x07_id\0",
                "the file is a BSON file of mongodump: export the collection with mongoexport",
            ),
        ] {
            assert_eq!(Form::of(first, None).expect_err(why).to_string(), why);
        }
        for (first, why) in [
            (&b" \n"[..], "the file is empty"),
            (
                b"\n<table>",
                "the file is XML or HTML, whatever its name says: open it with a spreadsheet, and save it as CSV",
            ),
        ] {
            assert_eq!(TextForm::of(first).expect_err(why).to_string(), why);
        }
    }
}
