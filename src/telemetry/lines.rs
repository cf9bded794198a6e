//! Log lines, each with its public target and the id of its request.

use std::fmt;

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::scope::Scope;
use super::targets::public_target;
use starling_config::LogFormat;

/// The field with the id.
const REQUEST_ID: &str = "request_id";

/// The field with the ids of shared work, in a line that concerns only one of them.
const ONE_OF_REQUESTS: &str = "one_of_requests";

/// Wraps another log format: translates the target, and appends the request id.
pub(super) struct Lines<F> {
    pub(super) inner: F,
    /// The format that `inner` writes.
    pub(super) format: LogFormat,
}

impl<F> Lines<F> {
    /// Writes a line with one more field. The characters of `ids` need no escapes.
    fn write_with(
        &self,
        writer: &mut Writer<'_>,
        line: &str,
        field: &str,
        ids: &impl fmt::Display,
    ) -> fmt::Result {
        let line = line.trim_end_matches('\n');
        match (self.format, line.strip_suffix('}')) {
            (LogFormat::Json, Some(fields)) => writeln!(writer, r#"{fields},"{field}":"{ids}"}}"#),
            _ => writeln!(writer, "{line} {field}={ids}"),
        }
    }

    fn translate_target(&self, line: &mut String, target: &str) {
        let Some(public) = public_target(target) else { return };
        let start = match self.format {
            // The target comes before the message.
            LogFormat::Text => line.find(target),
            // The target comes after the message and the fields, which may quote it.
            LogFormat::Json => line.rfind(target),
        };
        if let Some(start) = start {
            line.replace_range(start..start + target.len(), &public);
        }
    }
}

impl<S, N, F> FormatEvent<S, N> for Lines<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::with_capacity(256);
        self.inner.format_event(context, Writer::new(&mut line), event)?;
        self.translate_target(&mut line, event.metadata().target());
        let scope = Scope::present();
        let has = |name| event.metadata().fields().field(name).is_some();
        let ids = scope.request_ids();
        // Some events have the id as a field, because they happen outside of the request's scope.
        if ids.is_empty() || has(REQUEST_ID) {
            return writer.write_str(&line);
        }
        // In shared work, an event about one key concerns only one of the requests.
        if ids.len() > 1 && has("key") {
            let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
            return self.write_with(&mut writer, &line, ONE_OF_REQUESTS, &ids.join(","));
        }
        ids.iter().try_for_each(|id| self.write_with(&mut writer, &line, REQUEST_ID, id))
    }
}
