//! Logging to stderr, as text or as one JSON object per line.

use std::io::{self, IsTerminal};

use parking_lot::Mutex;
use tracing::Dispatch;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::{self, MakeWriter, format};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Registry, reload};

use super::lines::Lines;
use super::targets::filter_for_crates;
use starling_config::{LogFormat, LogSettings};

/// Why logging could not be set up or changed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The filter can't be read.
    #[error("log.filter is wrong: {0}")]
    Filter(#[from] ParseError),
    /// A part of the filter is probably a misspelt level.
    #[error(
        "{0:?} is not a log level; use error, warn, info, debug or trace, or a filter such as info,starling::peer=debug"
    )]
    NoLevel(String),
    /// Logging is already set up in this process.
    #[error("logging is set up already: {0}")]
    Twice(#[from] TryInitError),
    /// The log no longer exists.
    #[error("the log can't be changed: {0}")]
    Gone(#[from] reload::Error),
}

/// Changes what a running process logs.
#[derive(Debug)]
pub struct LogFilter {
    handle: reload::Handle<EnvFilter, Registry>,
    texts: Mutex<FilterTexts>,
}

/// The filters of a process, as they were written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterTexts {
    /// The filter in effect.
    pub present: String,
    /// The value of `log.filter`.
    pub configured: String,
}

impl LogFilter {
    /// The filter in effect, and the configured filter.
    pub fn texts(&self) -> FilterTexts {
        self.texts.lock().clone()
    }

    /// Uses a filter until the next change. `None` returns to `log.filter`.
    ///
    /// # Errors
    /// [`LogError`]; the filter then stays as it was.
    pub fn set(&self, filter: Option<&str>) -> Result<(), LogError> {
        // The parser treats an unknown word as a module name, so a misspelt level would silence the log.
        let is_no_level = |part: &&str| {
            part.is_empty() || (!part.contains('=') && part.parse::<LevelFilter>().is_err())
        };
        if let Some(part) = filter.and_then(|text| text.split(',').find(is_no_level)) {
            return Err(LogError::NoLevel(part.to_owned()));
        }
        let mut texts = self.texts.lock();
        let filter = filter.unwrap_or(&texts.configured).to_owned();
        self.handle.reload(parse_filter(&filter)?)?;
        texts.present = filter;
        Ok(())
    }

    /// Uses a new value of `log.filter`.
    ///
    /// # Errors
    /// [`LogError`]; the filter then stays as it was.
    pub fn configure(&self, filter: &str) -> Result<(), LogError> {
        let mut texts = self.texts.lock();
        self.handle.reload(parse_filter(filter)?)?;
        *texts = FilterTexts { present: filter.to_owned(), configured: filter.to_owned() };
        Ok(())
    }
}

fn parse_filter(filter: &str) -> Result<EnvFilter, ParseError> {
    EnvFilter::try_new(filter_for_crates(filter))
}

/// Sets up logging for the whole process; to be called once.
///
/// # Errors
/// [`LogError`].
pub fn init(settings: &LogSettings) -> Result<LogFilter, LogError> {
    let has_colours = io::stderr().is_terminal();
    let (subscriber, filter) = subscriber(settings, io::stderr, has_colours)?;
    subscriber.try_init()?;
    if settings.format == LogFormat::Json {
        // The default hook writes plain text.
        std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
    }
    Ok(filter)
}

/// Builds the subscriber that writes the lines.
pub(super) fn subscriber<W>(
    settings: &LogSettings,
    writer: W,
    has_colours: bool,
) -> Result<(Dispatch, LogFilter), ParseError>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let (filter, handle) = reload::Layer::new(parse_filter(&settings.filter)?);
    let filtered = Registry::default().with(filter);
    let format = settings.format;
    let layer = fmt::layer()
        .with_writer(writer)
        .with_ansi(has_colours)
        // Otherwise a failed write to stderr would be reported on stderr, which panics.
        .log_internal_errors(false);
    let subscriber = match format {
        LogFormat::Text => {
            let inner = format::format().with_ansi(has_colours);
            Dispatch::new(filtered.with(layer.event_format(Lines { inner, format })))
        }
        LogFormat::Json => {
            let inner = format::json().flatten_event(true);
            Dispatch::new(filtered.with(layer.json().event_format(Lines { inner, format })))
        }
    };
    let texts =
        FilterTexts { present: settings.filter.clone(), configured: settings.filter.clone() };
    Ok((subscriber, LogFilter { handle, texts: Mutex::new(texts) }))
}

/// The last line of a JSON log. It is written directly, because the log may not be set up, or may filter errors out.
pub fn last_json_line(error: &str) -> String {
    use fmt::time::FormatTime as _;
    let mut now = String::new();
    fmt::time::SystemTime
        .format_time(&mut format::Writer::new(&mut now))
        .expect("a String takes any text");
    let line = serde_json::json!({"timestamp": now, "level": "ERROR", "message": error, "target": "starling"});
    line.to_string()
}
