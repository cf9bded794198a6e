//! `starling find`.

use std::ffi::{OsStr, OsString};

use clap::Args;
use serde_json::Value;
use serde_json::value::RawValue;

use super::exit::{CODES, Outcome};
use super::list::KeyLinesArgs;
use crate::client::NodeArgs;
use starling_admin::pages::Pages;
use starling_types::{Bucket, IndexName};

const VALUES: &str = "\
A VALUE is JSON, such as 123, -1.5, true or null. Any other text is a string. -0 is the flag, except after --.
To find the string \"123\", keep its quotes from the shell: '\"123\"'.
`starling import` stores the cells of a table as strings, unless it gets --number or --boolean.";

/// Lists the keys whose values match in an index, one per line. They are sorted by the index's fields, and then by key. A key
/// comes once for each matching element of an array.
#[derive(Args, Debug)]
pub(super) struct FindArgs {
    /// The bucket
    bucket: Bucket,
    /// The name of the index
    index: IndexName,
    /// The values of the index's first fields
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    equal: Vec<String>,
    /// The least value of the next field. Only values of its type match
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    start: Option<String>,
    /// Stop before this value of the next field. Only values of its type match
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    end: Option<String>,
    /// The next field is a string that begins with this text, which is never read as JSON
    #[arg(long, value_name = "TEXT", allow_negative_numbers = true, conflicts_with_all = ["start", "end"])]
    prefix: Option<OsString>,
    /// The greatest value first
    #[arg(long)]
    reverse: bool,
    #[command(flatten)]
    lines: KeyLinesArgs,
    #[command(flatten)]
    node: NodeArgs,
}

/// The closing text of `--help`. It is set on the subcommand, because on `FindArgs` it would be overridden by the
/// closing text of [`NodeArgs`].
pub(super) fn after_help() -> String {
    format!("{VALUES}\n\n{CODES}")
}

pub(super) async fn run(mut args: FindArgs) -> anyhow::Result<Outcome> {
    args.lines.null |= take_null_flag(&mut args.equal, std::env::args_os());
    let client = args.node.client()?;
    let equal: Vec<String> = args.equal.iter().map(|value| as_json(value)).collect();
    let equal = (!equal.is_empty()).then(|| format!("[{}]", equal.join(",")));
    let [start, end] = [&args.start, &args.end].map(|bound| bound.as_deref().map(as_json));
    let pages = Pages::of_index(client, &args.bucket, &args.index)
        .with("equal", equal.as_deref().map(OsStr::new))
        .with("start", start.as_deref().map(OsStr::new))
        .with("end", end.as_deref().map(OsStr::new))
        .with("prefix", args.prefix.as_deref())
        .with("reverse", args.reverse.then_some(OsStr::new("true")));
    args.lines.print(pages).await
}

/// Removes the flag `-0` from the values, where clap puts it as a negative number. After `--`, it is a value.
fn take_null_flag(values: &mut Vec<String>, typed: impl Iterator<Item = OsString>) -> bool {
    let literal = typed.skip_while(|word| word != "--").skip(1).count();
    let end = values.len().saturating_sub(literal);
    values.extract_if(..end, |value| value == "-0").count() > 0
}

/// Quotes an argument unless it is valid JSON. Valid JSON is kept verbatim, so that no number is rounded.
fn as_json(argument: &str) -> String {
    match serde_json::from_str::<&RawValue>(argument) {
        Ok(json) => json.get().into(),
        Err(_) => Value::from(argument).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::as_json;

    #[test]
    fn an_argument_that_is_not_json_is_a_string() {
        for json in ["123", "-1.5", "18446744073709551615", "true", "null", "\"123\""] {
            assert_eq!(as_json(json), json);
        }
        for text in ["paid", "2026-12", "007", "", "[a", "1,2"] {
            assert_eq!(as_json(text), format!("\"{text}\""));
        }
        assert_eq!(as_json("a\"b"), r#""a\"b""#);
    }
}
