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
    About, ColumnTypes, DecimalMark, Escape, ImportOptions, Imported, Replacing, WrittenBatch,
};
use starling_types::{Bucket, Level};

/// Writes the keys of a file into a bucket: an export of Starling (in any format), Consul or etcd, or with `--key` a table
/// (CSV, Excel) or JSON objects, also of MongoDB and DynamoDB. Files may be compressed. Existing values of these keys
/// are replaced. An import that was interrupted continues when it is started again.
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
    /// A column of a table to store as numbers instead of text. Empty cells become null. Repeat the flag for more columns
    #[arg(long, value_name = "COLUMN", requires = "key")]
    number: Vec<String>,
    /// A column to store as booleans: true or false, yes or no, 1 or 0. Empty cells become null. Can be repeated
    #[arg(long, value_name = "COLUMN", requires = "key")]
    boolean: Vec<String>,
    /// Whether numbers are written as 1,234.5 or as 1.234,5. Needed only if the cells don't show it
    #[arg(long, value_name = "MARK", requires = "number")]
    decimal_mark: Option<DecimalMarkArg>,
    /// The sheet of a workbook. Needed only if several sheets have the column
    #[arg(long, value_name = "NAME", requires = "key")]
    sheet: Option<String>,
    /// How many rows at the end of a table are not data, not counting empty rows. Without it, totals and notes are
    /// recognised and left out; 0 imports all rows
    #[arg(long, value_name = "N", requires = "key")]
    skip_footer: Option<usize>,
    /// The encoding of a file that is not UTF-8, such as windows-1250, shift_jis or macintosh
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// How a CSV file writes a quote within a cell. Needed only if the file can be read in both ways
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
    /// As two quotes. A backslash is an ordinary character
    None,
    /// As \", and a backslash as \\, like DSBulk
    Backslash,
    /// As \", a line break as \\n, and a backslash as \\\\, like cqlsh
    Cqlsh,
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
            decimal_mark: self.decimal_mark.map(|mark| match mark {
                DecimalMarkArg::Point => DecimalMark::Point,
                DecimalMarkArg::Comma => DecimalMark::Comma,
            }),
        };
        About {
            keys: &self.key,
            types,
            sheet: self.sheet.as_deref(),
            encoding: self.encoding,
            escape: self.escape.map(|escape| match escape {
                EscapeArg::None => Escape::None,
                EscapeArg::Backslash => Escape::Backslash,
                EscapeArg::Cqlsh => Escape::Cqlsh,
            }),
        }
    }
}

fn at_once() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=1_024)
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
        footer_rows: args.skip_footer,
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
    imported.check().map(|()| Outcome::Done)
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
    let &Imported { expired, left_alone: older, .. } = counts;
    let count = counts.entries - counts.in_doubt;
    let before = counts.earlier.min(count);
    let imported = counted(count - before - expired - older, "entry", "entries");
    let mut text = format!("imported {imported}");
    if before > 0 {
        text += &format!(", in addition to {before} from an earlier run");
    }
    if expired > 0 {
        let were = if expired == 1 { "was" } else { "were" };
        text += &format!("; {expired} had expired and {were} left out");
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
