//! `starling put`.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use http::StatusCode;
use serde_json::json;
use starling_client::{Answer, Request};

use super::exit::Outcome;
use super::{level, output};
use crate::client::{NodeArgs, show_context, show_etag};
use crate::output::tell;
use starling_admin::client::{KeyName, USUAL_DEADLINE, problem, send_write};
use starling_admin::errors::{NotUnique, WrongUsage, doubted};
use starling_api::edits::Edited;
use starling_api::problem::Problem;
use starling_types::printable::escape_line;
use starling_types::{Level, Lifespan};

/// Writes a value.
#[derive(Args, Debug)]
pub(super) struct PutArgs {
    /// The bucket
    bucket: String,
    /// The key
    key: OsString,
    /// The value; `-` or nothing: read it from stdin, which must not be empty
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// The media type to store with the value
    #[arg(long, value_name = "TYPE", default_value = "application/octet-stream")]
    content_type: String,
    /// How long the value lives, such as 30m (ms, s, m, h or d); `none`: no expiry; `keep`: the expiry of the value it
    /// replaces. Default: that of the bucket
    #[arg(long, value_name = "TIME")]
    ttl: Option<Lifespan>,
    #[command(flatten)]
    write: WriteArgs,
}

/// The flags that all writes of a key share.
#[derive(Args, Debug)]
pub(super) struct WriteArgs {
    /// How many replicas must acknowledge the write
    #[arg(long, value_name = "LEVEL", value_parser = level::of_writes())]
    consistency: Option<Level>,
    /// Context from `get --show-context`: replace exactly the versions that it showed. `none`: replace nothing. Default:
    /// replace the current value
    #[arg(long, value_name = "TOKEN")]
    context: Option<String>,
    /// Write only if the key still has this ETag (from `get --show-etag`); `*`: only if the key has a value
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
    /// Write only if the key does not have this ETag; `*`: only if the key has no value
    #[arg(long, value_name = "ETAG")]
    if_none_match: Option<String>,
    /// Show the context of the write on stderr
    #[arg(long)]
    show_context: bool,
    /// Show the ETag of the write on stderr
    #[arg(long)]
    show_etag: bool,
    /// Write the new version's metadata as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: PutArgs) -> anyhow::Result<Outcome> {
    let name = KeyName::parse(&args.bucket, &args.key)?;
    let is_given = args.value.as_ref().is_some_and(|value| value != "-");
    let value = value(args.value)?;
    // An unset variable, or a failed program before the pipe, must not empty a value.
    ensure!(
        is_given || !value.is_empty(),
        WrongUsage("nothing was written, because stdin is empty. To store an empty value, pass '' as the value".into())
    );
    let add_value = |mut request: Request| {
        if let Some(ttl) = args.ttl {
            request = request.header("starling-ttl", &ttl.to_string());
        }
        request.header("content-type", &args.content_type).body(value)
    };
    args.write.send("PUT", &name, IN_DOUBT, add_value).await
}

/// Returns the argument's bytes, or reads stdin if the argument is absent or `-`.
pub(super) fn value(argument: Option<OsString>) -> anyhow::Result<Vec<u8>> {
    if let Some(value) = argument.filter(|value| value != "-") {
        return Ok(value.into_vec());
    }
    if std::io::stdin().is_terminal() {
        tell!("starling: type the value; Ctrl-D on a line of its own ends it");
    }
    let mut value = Vec::new();
    std::io::stdin().lock().read_to_end(&mut value).context("can't read the value from stdin")?;
    Ok(value)
}

/// The advice after a failed condition.
const LOOK_AGAIN: &str =
    "look at it with `starling get --show-etag`, decide again, and name that ETag with --if-match";

/// The advice after a write whose outcome is unknown.
pub(super) const IN_DOUBT: &str =
    "it may have been written all the same: read the key before you write it again";

/// Adds the quotes to an ETag that lacks them, because shells strip them.
fn quoted(etag: &str) -> String {
    if etag == "*" || etag.contains('"') { etag.into() } else { format!("\"{etag}\"") }
}

impl WriteArgs {
    /// Sends the write and prints its result. The callback `complete` adds the command's own headers and body to the
    /// request. `in_doubt` is the advice to print if the write fails but may have been applied.
    pub(super) async fn send(
        &self,
        method: &str,
        name: &KeyName,
        in_doubt: &str,
        complete: impl FnOnce(Request) -> Request,
    ) -> anyhow::Result<Outcome> {
        let mut path = format!("{}?{USUAL_DEADLINE}", name.path("kv"));
        if let Some(level) = self.consistency {
            path += &format!("&consistency={level}");
        }
        let mut request = complete(self.node.client()?.request(method, &path));
        if let Some(context) = &self.context {
            request = request.header("starling-context", context);
        }
        for (name, etag) in [("if-match", &self.if_match), ("if-none-match", &self.if_none_match)] {
            if let Some(etag) = etag {
                request = request.header(name, &quoted(etag));
            }
        }
        let (answer, is_in_doubt) = send_write(request, in_doubt).await?;
        // Print the context even if the write failed. The write may have reached some replicas, and a retry with this
        // context replaces that version.
        if self.show_context {
            show_context(&answer);
        }
        if self.show_etag {
            show_etag(&answer);
        }
        if is_in_doubt {
            return Err(doubted(problem(&answer), in_doubt));
        }
        // A 412 with a field, or without a precondition, comes from `expect` or a bound of an edit.
        let has_field =
            serde_json::from_slice::<Problem<'_>>(&answer.body).is_ok_and(|it| it.field.is_some());
        let has_condition =
            self.context.is_some() || self.if_match.is_some() || self.if_none_match.is_some();
        if answer.status == StatusCode::PRECONDITION_FAILED && has_condition && !has_field {
            return Err(anyhow!("{}; {LOOK_AGAIN}", problem(&answer)));
        }
        if answer.header("starling-error") == Some(NotUnique::CODE) {
            return Err(problem(&answer).context(NotUnique(name.quoted())));
        }
        if !answer.status.is_success() {
            return Err(problem(&answer));
        }
        let edited: Option<Edited> = serde_json::from_slice(&answer.body).ok();
        if let Some(hint) = edited.as_ref().and_then(|edited| edited.hint.as_ref()) {
            tell!("starling: {}", escape_line(hint));
        }
        if self.json {
            let mut described = describe(&answer);
            edited.into_iter().for_each(|edited| described["counters"] = json!(edited.counters));
            output::write_json(&described)?;
        } else {
            for (path, number) in edited.into_iter().flat_map(|edited| edited.counters) {
                output::write_line(&format!("{}={number}", escape_line(&path)))?;
            }
        }
        Ok(Outcome::Done)
    }
}

fn describe(answer: &Answer) -> serde_json::Value {
    let siblings = answer.header("starling-siblings").and_then(|text| text.parse::<u64>().ok());
    json!({
        "context": answer.header("starling-context"),
        "version": answer.header("starling-version"),
        "etag": answer.header("etag"),
        "siblings": siblings,
        "expires": answer.header("starling-expires"),
        "acks": answer.header("starling-acks"),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use axum::Router;
    use axum::routing::{any, get};
    use clap::Parser;
    use tokio::net::TcpListener;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        write: WriteArgs,
    }

    /// The message of a conditional write that times out, and whose retry gets this error.
    async fn message(method: &str, status: u16, code: &'static str, is_exact: bool) -> String {
        let is_retry = Arc::new(AtomicBool::new(false));
        let write = move || async move {
            let is_retry = is_retry.swap(true, Ordering::Relaxed);
            let (status, code) = if is_retry { (status, code) } else { (504, "timeout") };
            let problem = json!({"code": code, "detail": "no", "maybe_applied": !is_retry});
            let status = StatusCode::from_u16(status).expect("a status");
            (status, [("starling-error", code)], problem.to_string())
        };
        let properties = move || async move { json!({"exact": is_exact}).to_string() };
        let app = Router::new().route("/v1/buckets/b", get(properties)).fallback(any(write));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        tokio::spawn(async { axum::serve(listener, app).await });
        let flags = Flags::parse_from(["put", "--if-match", "e", "--node", &address]);
        let name = KeyName::parse("b", "k".as_ref()).expect("valid");
        let sent = flags.write.send(method, &name, IN_DOUBT, |request| request).await;
        sent.expect_err("it fails").to_string()
    }

    #[tokio::test]
    async fn a_refused_retry_leaves_a_write_in_doubt_except_in_an_exact_bucket() {
        let methods = ["PUT", "DELETE", "POST", "PATCH"];
        let refusals = methods.map(|method| (method, 412, "precondition-failed"));
        for (method, status, code) in refusals.into_iter().chain([("PATCH", 404, "not-found")]) {
            let text = message(method, status, code, false).await;
            assert_eq!(text, format!("the last try failed: no ({code}); {IN_DOUBT}"));
            let text = message(method, status, code, true).await;
            assert!(
                text.starts_with(&format!("no ({code})")) && !text.contains(IN_DOUBT),
                "{text}"
            );
        }
    }
}
