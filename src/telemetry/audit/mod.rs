//! The audit log: one line for each write of a key, naming its sender.

mod sink;

use std::fmt;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use self::sink::AuditSink;
use super::Sample;
use starling_config::{LogFormat, Settings};
use starling_types::{Bucket, BucketPattern, KeyPath, NodeId, RequestId, TokenId};

/// One write.
#[derive(Clone, Copy, Debug)]
pub struct AuditEntry<'a> {
    /// When the write ended (RFC 3339).
    pub time: &'a str,
    /// `put`, `patch` or `delete`.
    pub operation: &'static str,
    pub path: &'a KeyPath,
    /// `ok`, `replayed`, `unknown`, or the code of an error.
    pub outcome: &'static str,
    /// The name and the id of the caller's token.
    pub token: Option<(&'a str, TokenId)>,
    /// The other end of the connection.
    pub client: Option<SocketAddr>,
    /// The header `X-Forwarded-For`, as it was sent.
    pub forwarded_for: Option<&'a str>,
    pub request_id: &'a RequestId,
}

#[derive(Debug)]
pub struct AuditLog {
    buckets: Vec<BucketPattern>,
    node: NodeId,
    format: LogFormat,
    sink: AuditSink,
}

impl AuditLog {
    /// Opens the log; `None` if the settings name no buckets.
    ///
    /// # Errors
    /// The file can't be opened, or the thread that writes it can't be started.
    pub fn open(settings: &Settings) -> io::Result<Option<Self>> {
        if settings.audit.buckets.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self {
            buckets: settings.audit.buckets.clone(),
            node: settings.id.clone(),
            format: settings.log.format,
            sink: AuditSink::open(settings.audit.file.clone())?,
        }))
    }

    /// Whether writes to a bucket are logged.
    pub fn covers(&self, bucket: &Bucket) -> bool {
        self.buckets.iter().any(|pattern| pattern.has(bucket))
    }

    /// Adds a line. Never waits for the disk.
    pub fn record(&self, entry: &AuditEntry<'_>) {
        let mut line = Vec::with_capacity(320);
        entry.write(&mut line, self.format, &self.node).expect("a Vec takes any bytes");
        self.sink.push(&line);
    }

    /// Opens the file again, after a log rotation has renamed it.
    pub fn reopen(&self) {
        self.sink.reopen();
    }

    /// Flushes the remaining lines, waiting at most `within`.
    pub async fn close(&self, within: Duration) {
        self.sink.close(within).await;
    }

    /// How many lines were written, and how many were lost.
    pub fn samples(&self) -> Vec<Sample> {
        let sample = |(outcome, lines): (&str, u64)| {
            Sample::counter("audit_lines", "Lines of the audit log", lines as f64)
                .with_label("outcome", outcome)
        };
        self.sink.counts().map(sample).into()
    }
}

impl AuditEntry<'_> {
    fn write(&self, line: &mut Vec<u8>, format: LogFormat, node: &NodeId) -> io::Result<()> {
        let Self { time, operation, path: KeyPath { bucket, key }, .. } = self;
        match format {
            LogFormat::Text => write!(line, "{time} audit {operation} {bucket}/{key}")?,
            LogFormat::Json => write!(
                line,
                r#"{{"timestamp":"{time}","level":"INFO","target":"starling::audit","operation":"{operation}","bucket":"{bucket}","key":"{key}""#
            )?,
        }
        let mut fields = AuditFields { line, format };
        fields.word("outcome", &self.outcome)?;
        if let Some((name, id)) = self.token {
            fields.text("token", name)?;
            fields.word("token_id", &id)?;
        }
        if let Some(client) = self.client {
            fields.word("client", &client)?;
        }
        if let Some(forwarded_for) = self.forwarded_for {
            fields.text("forwarded_for", forwarded_for)?;
        }
        fields.word("request_id", self.request_id)?;
        fields.word("node", node)?;
        line.write_all(if format == LogFormat::Json { b"}\n" } else { b"\n" })
    }
}

/// Appends fields to a line.
struct AuditFields<'a> {
    line: &'a mut Vec<u8>,
    format: LogFormat,
}

impl AuditFields<'_> {
    /// A value without spaces, quotes and control characters.
    fn word(&mut self, name: &str, value: &dyn fmt::Display) -> io::Result<()> {
        match self.format {
            LogFormat::Text => write!(self.line, " {name}={value}"),
            LogFormat::Json => write!(self.line, r#","{name}":"{value}""#),
        }
    }

    /// Any text. It is quoted, so that it can't pass for other fields.
    fn text(&mut self, name: &str, value: &str) -> io::Result<()> {
        match self.format {
            LogFormat::Text => write!(self.line, " {name}=")?,
            LogFormat::Json => write!(self.line, r#","{name}":"#)?,
        }
        Ok(serde_json::to_writer(&mut *self.line, value)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_types::Key;

    #[test]
    fn odd_keys_and_names_stay_within_their_fields() {
        let path = KeyPath {
            bucket: Bucket::new("orders").expect("valid"),
            key: Key::new("1 \"7\n").expect("valid"),
        };
        let entry = AuditEntry {
            time: "T",
            operation: "delete",
            path: &path,
            outcome: "ok",
            token: Some(("the \"shop\"", TokenId::new(1))),
            client: Some(([127, 0, 0, 1], 5).into()),
            forwarded_for: None,
            request_id: &RequestId::parse("r").expect("valid"),
        };
        let line = |format| {
            let mut line = Vec::new();
            entry.write(&mut line, format, &NodeId::new("n").expect("valid")).expect("written");
            String::from_utf8(line).expect("UTF-8")
        };
        let text = r#"T audit delete orders/1%20%227%0A outcome=ok token="the \"shop\"" token_id=0000000000000001 client=127.0.0.1:5 request_id=r node=n"#;
        assert_eq!(line(LogFormat::Text), format!("{text}\n"));
        let json: serde_json::Value = serde_json::from_str(&line(LogFormat::Json)).expect("JSON");
        assert_eq!(
            [&json["key"], &json["token"], &json["node"]],
            ["1%20%227%0A", "the \"shop\"", "n"]
        );
    }
}
