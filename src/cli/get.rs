//! `starling get`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsString;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use starling_client::Answer;

use super::exit::Outcome;
use super::{level, output};
use crate::client::{NodeArgs, show_context, show_etag};
use crate::output::tell;
use starling_admin::client::{KeyName, USUAL_DEADLINE, problem, send};
use starling_api::siblings::{Sibling, Siblings};
use starling_types::Level;
use starling_types::printable::{escape_line, is_unprintable};

/// Reads a value and writes it to stdout as it is stored. On a terminal, unprintable characters are escaped. Siblings
/// are listed with their versions, and the exit code is 3.
#[derive(Args, Debug)]
pub(super) struct GetArgs {
    /// The bucket
    bucket: String,
    /// The key
    key: OsString,
    /// How many replicas must answer
    #[arg(long, value_name = "LEVEL", value_parser = level::of_reads())]
    consistency: Option<Level>,
    /// Accept a value that is out of date by at most this time, such as 10s. One replica can often serve such a read
    #[arg(long = "max-staleness", value_name = "TIME", conflicts_with = "consistency")]
    #[arg(value_parser = level::parse_staleness)]
    max_staleness_ms: Option<u64>,
    /// Only this version of several siblings
    #[arg(long, value_name = "VERSION")]
    only: Option<String>,
    /// Accepted as by put and delete, and ignored: a read needs no context
    #[arg(long, value_name = "TOKEN", hide = true)]
    context: Option<String>,
    /// Show the context on stderr, for `put --context`
    #[arg(long)]
    show_context: bool,
    /// Show the ETag on stderr, for `put --if-match`
    #[arg(long)]
    show_etag: bool,
    /// Write the value and its metadata as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: GetArgs) -> anyhow::Result<Outcome> {
    let name = KeyName::parse(&args.bucket, &args.key)?;
    let answer = ask(&args, &name).await?;
    if args.show_context {
        show_context(&answer);
    }
    if args.show_etag {
        show_etag(&answer);
    }
    match answer.status {
        StatusCode::OK if args.json => write_value_json(&answer),
        StatusCode::OK => {
            output::write(&answer.body)?;
            Ok(Outcome::Done)
        }
        StatusCode::MULTIPLE_CHOICES => write_siblings(&answer.body, args.json),
        _ => Err(problem(&answer)),
    }
}

async fn ask(args: &GetArgs, name: &KeyName) -> anyhow::Result<Answer> {
    let mut path = format!("{}?{USUAL_DEADLINE}", name.path("kv"));
    if let Some(level) = args.consistency {
        path += &format!("&consistency={level}");
    }
    if let Some(bound_ms) = args.max_staleness_ms {
        path += &format!("&max_staleness={bound_ms}ms");
    }
    if let Some(id) = &args.only {
        path += &format!("&version={}", utf8_percent_encode(id, NON_ALPHANUMERIC));
    }
    let request = args.node.client()?.request("GET", &path);
    send(request.header("accept", "application/json")).await
}

fn write_value_json(answer: &Answer) -> anyhow::Result<Outcome> {
    let mut value = json!({
        "context": answer.header("starling-context"),
        "version": answer.header("starling-version"),
        "etag": answer.header("etag"),
        "siblings": 1,
        "content_type": answer.header("content-type"),
        "content_encoding": answer.header("content-encoding"),
        "meta": metadata(answer),
        "modified": answer.header("last-modified"),
        "expires": answer.header("starling-expires"),
        "acks": answer.header("starling-acks"),
        "value": STANDARD.encode(&answer.body),
    });
    if let Some(age_ms) = answer.header("starling-staleness") {
        value["staleness"] = json!(age_ms.parse::<u64>().ok());
    }
    output::write_json(&value)?;
    Ok(Outcome::Done)
}

fn write_siblings(body: &[u8], as_json: bool) -> anyhow::Result<Outcome> {
    let found: Siblings = serde_json::from_slice(body).context("the response can't be read")?;
    if as_json {
        output::write_json(&serde_json::from_slice(body)?)?;
    } else {
        output::write(render(&found)?.as_bytes())?;
    }
    tell!(
        "starling: the key has {} siblings; write the value that resolves them with \
         put --context",
        found.siblings.len()
    );
    Ok(Outcome::Siblings)
}

fn render(found: &Siblings) -> anyhow::Result<String> {
    let count = found.siblings.len();
    let mut text = String::new();
    for (index, sibling) in found.siblings.iter().enumerate() {
        text += &format!("sibling {} of {count}\n", index + 1);
        text += &format!("  version   {}\n  modified  {}\n", sibling.version, sibling.modified);
        if let Some(expires) = &sibling.expires {
            text += &format!("  expires   {expires}\n");
        }
        text += &render_content(sibling)?;
        text.push('\n');
    }
    Ok(text + &format!("context: {}\n", found.context))
}

fn render_content(sibling: &Sibling) -> anyhow::Result<String> {
    if sibling.deleted {
        return Ok("  deleted\n".into());
    }
    let value = STANDARD.decode(sibling.value.as_deref().unwrap_or_default());
    let value = value.context("a value in the response is not base64")?;
    let content_type = escape_line(sibling.content_type.as_deref().unwrap_or("unknown"));
    let shown = readable(&value);
    Ok(format!("  type      {content_type}\n  value     {shown}\n"))
}

/// The value's `Starling-Meta-` headers, without that prefix.
fn metadata(answer: &Answer) -> BTreeMap<&str, Cow<'_, str>> {
    let named = answer.headers.iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix("starling-meta-")?;
        Some((name, String::from_utf8_lossy(value.as_bytes())))
    });
    named.collect()
}

/// Returns text with its continuation lines indented, or base64 if the value is not safe for a terminal.
fn readable(value: &[u8]) -> String {
    match std::str::from_utf8(value) {
        Ok(text) if text.chars().all(|c| !is_unprintable(c) || matches!(c, '\n' | '\t')) => {
            text.trim_end_matches('\n').replace('\n', "\n            ")
        }
        _ => format!("(base64) {}", STANDARD.encode(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::readable;

    #[test]
    fn text_is_shown_as_it_is_and_binary_as_base64() {
        assert_eq!(readable("grün\n".as_bytes()), "grün");
        assert_eq!(readable(b"a\nb"), "a\n            b");
        assert_eq!(readable(b"\x1b[31m"), "(base64) G1szMW0=");
        assert_eq!(readable(&[0xff]), "(base64) /w==");
    }
}
