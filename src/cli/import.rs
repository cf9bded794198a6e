//! `starling import`.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::level;
use crate::output::{self, tell};
use starling_admin::client::quoted_key;
use starling_admin::words::counted;
use starling_import::{
    About, ColumnTypes, DecimalMark, Duplicates, Escape, ImportOptions, Imported, Pad, Replacing,
    Spaces, WrittenBatch, check_doubt,
};
use starling_types::{Bucket, Level};

/// Writes the keys of a file into a bucket: an export of Starling (in any format), Consul or etcd, or with `--key` a table
/// (CSV, Excel) or JSON objects, also of MongoDB and DynamoDB. Files may be compressed. Existing values of these keys
/// are replaced. If the file can't be stored as it is written, nothing is stored, and the error names the option that
/// settles it. An import that was interrupted continues when it is started again.
#[derive(Args, Debug)]
pub(super) struct ImportArgs {
    /// The bucket
    bucket: Bucket,
    /// The file; `-` or nothing: stdin
    file: Option<PathBuf>,
    /// The column of a table, or the field of JSON objects, that has the keys. Each row or object becomes a JSON value.
    /// Repeat the flag to join several columns into one key, with slashes. `--key ''` selects a first column without a name
    #[arg(long, value_name = "NAME")]
    key: Vec<String>,
    /// Give the numbers in this part of the key N digits, so that they sort: 7 and 7.0 become 007. With N = 0, 7.0
    /// becomes 7. Can be repeated
    #[arg(long, value_name = "FIELD=N", requires = "key", value_parser = pad)]
    pad: Vec<Pad>,
    /// Accept numbers in keys that would sort wrongly (1, 10, 2), or that are written like 7.0 or 4E+12
    #[arg(long, requires = "key")]
    keys_as_written: bool,
    /// The column or field that says when a value expires: seconds since 1970, or a time such as 2027-01-01T00:00:00Z
    #[arg(long, value_name = "FIELD", requires = "key")]
    expires: Option<String>,
    /// The entry to store if different ones have the same key
    #[arg(long, value_name = "WHICH")]
    duplicates: Option<DuplicatesArg>,
    /// A column of a table to store as numbers instead of text. Empty cells become null. Repeat the flag for more columns
    #[arg(long, value_name = "COLUMN", requires = "key")]
    number: Vec<String>,
    /// A column to store as booleans: true or false, yes or no, 1 or 0. Empty cells become null. Can be repeated
    #[arg(long, value_name = "COLUMN", requires = "key")]
    boolean: Vec<String>,
    /// Whether numbers are written as 1,234.5 or as 1.234,5. Needed only if the cells don't show it
    #[arg(long, value_name = "MARK", requires = "number")]
    decimal_mark: Option<DecimalMarkArg>,
    /// Allow numbers to lose their currencies, and the cell formats of workbooks other than .xlsx
    #[arg(long, requires = "key")]
    plain_numbers: bool,
    /// Whether spaces around cells are stored. Needed only if a key or a column's name has such spaces
    #[arg(long, value_name = "HOW", requires = "key")]
    spaces: Option<SpacesArg>,
    /// The sheet of a workbook. Needed only if several sheets have the column
    #[arg(long, value_name = "NAME", requires = "key")]
    sheet: Option<String>,
    /// How many rows at the end of a table are not data, not counting empty rows. Needed only if the last rows may be
    /// totals or notes; 0 imports all rows
    #[arg(long, value_name = "N", requires = "key")]
    skip_footer: Option<usize>,
    /// Accept a file that may be cut off: an export without its last line, rows with fewer cells than the header, or a short last cell
    #[arg(long)]
    partial: bool,
    /// The encoding of a file that is not UTF-8 and has no byte order mark, such as windows-1252, shift_jis or utf-16le
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// How a CSV file writes quotes and backslashes. Needed only if the file can be read in several ways
    #[arg(long, value_name = "HOW", requires = "key")]
    escape: Option<EscapeArg>,
    /// Begin with the first key, even if a part was imported already
    #[arg(long)]
    fresh: bool,
    /// Leave keys alone that were modified after their entries in the export
    #[arg(long, conflicts_with = "key")]
    keep_newer: bool,
    /// Write only missing keys. List the keys that differ or were recently deleted, and leave them alone
    #[arg(long, conflicts_with = "keep_newer")]
    only_missing: bool,
    /// How many requests are sent at once, each with up to 1,000 keys
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = at_once())]
    jobs: u16,
    /// How many replicas must have each key
    #[arg(long, value_name = "LEVEL", value_parser = level::of_writes())]
    consistency: Option<Level>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum DecimalMarkArg {
    Point,
    Comma,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum EscapeArg {
    /// Standard CSV: a quote is doubled, and a backslash is an ordinary character
    None,
    /// DSBulk: \" and \\, within quotes only
    Backslash,
    /// cqlsh, if the file shows which Python ran it
    Cqlsh,
    /// cqlsh under Python 3.10 or later: a line break is \\n, and a backslash \\\\
    CqlshNew,
    /// cqlsh under Python 3.9 or older: a line break is \n, and a backslash \\
    CqlshOld,
    /// Quotes and backslashes are ordinary characters, and no cell contains the separator
    Unquoted,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum DuplicatesArg {
    First,
    Last,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SpacesArg {
    Keep,
    Trim,
}

impl ImportArgs {
    const fn replacing(&self) -> Replacing {
        match (self.keep_newer, self.only_missing) {
            (true, _) => Replacing::Older,
            (_, true) => Replacing::NothingButListing,
            _ => Replacing::Everything,
        }
    }

    fn about(&self) -> About<'_> {
        let types = ColumnTypes {
            numbers: &self.number,
            booleans: &self.boolean,
            has_plain_numbers: self.plain_numbers,
            decimal_mark: self.decimal_mark.map(|mark| match mark {
                DecimalMarkArg::Point => DecimalMark::Point,
                DecimalMarkArg::Comma => DecimalMark::Comma,
            }),
        };
        About {
            keys: &self.key,
            pads: &self.pad,
            has_keys_as_written: self.keys_as_written,
            expires: self.expires.as_deref(),
            types,
            sheet: self.sheet.as_deref(),
            encoding: self.encoding,
            escapes: match self.escape {
                None => &[],
                Some(EscapeArg::None) => &[Escape::None],
                Some(EscapeArg::Backslash) => &[Escape::Backslash],
                Some(EscapeArg::Cqlsh) => &[Escape::CqlshNew, Escape::CqlshOld],
                Some(EscapeArg::CqlshNew) => &[Escape::CqlshNew],
                Some(EscapeArg::CqlshOld) => &[Escape::CqlshOld],
                Some(EscapeArg::Unquoted) => &[Escape::Unquoted],
            },
            footer_rows: self.skip_footer,
            spaces: self.spaces.map(|spaces| match spaces {
                SpacesArg::Keep => Spaces::Keep,
                SpacesArg::Trim => Spaces::Trim,
            }),
            duplicates: self.duplicates.map(|kept| match kept {
                DuplicatesArg::First => Duplicates::First,
                DuplicatesArg::Last => Duplicates::Last,
            }),
            is_partial: self.partial,
        }
    }
}

fn at_once() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=1_024)
}

fn pad(text: &str) -> Result<Pad, &'static str> {
    let form = "write a field of the key and up to 255 digits, such as seq=6";
    let (field, digits) = text.rsplit_once('=').ok_or(form)?;
    let digits: u8 = digits.parse().map_err(|_| form)?;
    Ok(Pad { field: field.to_owned(), digits: digits.into() })
}

/// Parses any encoding name that browsers accept.
fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let known = Encoding::for_label_no_replacement(name.as_bytes());
    known.ok_or_else(|| {
        "unknown encoding; names are, for example, utf-8, utf-16le, windows-1250, iso-8859-2, koi8-r, shift_jis, gbk \
         and macintosh"
            .into()
    })
}

pub(super) async fn run(args: ImportArgs) -> anyhow::Result<Outcome> {
    let options = ImportOptions {
        bucket: args.bucket.clone(),
        path: args.file.as_deref().filter(|path| *path != Path::new("-")),
        about: args.about(),
        replacing: args.replacing(),
        is_fresh: args.fresh,
        jobs: args.jobs,
        level: args.consistency,
    };
    let mut listed = Ok(());
    let written = |batch: &WrittenBatch| {
        if args.only_missing && listed.is_ok() {
            listed = list_left_alone(batch);
        }
    };
    let imported = starling_import::import(&args.node.client()?, options, written).await?;
    listed?;
    tell!("starling: {}", sum_up(&imported, args.replacing()));
    check_doubt(imported.in_doubt).map(|()| Outcome::Done)
}

fn list_left_alone(batch: &WrittenBatch) -> std::io::Result<()> {
    for (reason, keys) in [("deleted", &batch.deleted), ("differs", &batch.differing)] {
        for key in keys {
            output::write_line(&format!("{reason} {}", quoted_key(key)))?;
        }
    }
    Ok(())
}

/// Summarizes how many entries this run has imported.
fn sum_up(counts: &Imported, replacing: Replacing) -> String {
    let &Imported { expired, repeats, left_alone: older, .. } = counts;
    let count = counts.entries - counts.in_doubt;
    let before = counts.earlier.min(count);
    let imported = counted(count - before - expired - repeats - older, "entry", "entries");
    let mut text = format!("imported {imported}");
    if before > 0 {
        text += &format!(", in addition to {before} from an earlier run");
    }
    if expired > 0 {
        let were = if expired == 1 { "was" } else { "were" };
        text += &format!("; {expired} had expired and {were} left out");
    }
    if repeats > 0 {
        text += &format!("; left out {}", counted(repeats, "duplicate", "duplicates"));
    }
    match replacing {
        _ if older == 0 => {}
        Replacing::Older => {
            text += &format!("; kept {}", counted(older, "newer key", "newer keys"))
        }
        _ => text += &format!("; left {} alone", counted(older, "existing key", "existing keys")),
    }
    text
}
