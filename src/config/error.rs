//! Errors in settings, and how they are reported.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// Where a setting was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// In the settings file, on this line (from 1; 0: the file as a whole).
    File(Arc<Path>, usize),
    /// In an environment variable.
    Variable(String),
    /// In a flag of the command line.
    Flag(&'static str),
    /// Nowhere: it is the default.
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path, 0) => write!(f, "{}", path.display()),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Variable(name) => write!(f, "environment variable {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
            Self::Default => f.write_str("default"),
        }
    }
}

/// The problem with one setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// There is no such setting.
    #[error("there is no such setting{}", did_you_mean(.nearest.as_deref()))]
    Unknown {
        /// The setting that was probably meant.
        nearest: Option<String>,
    },
    /// A setting that must be given is absent.
    #[error("is missing; {0}")]
    Missing(&'static str),
    /// The value has the wrong type or form.
    #[error("{found} is wrong; {expected}")]
    Value {
        /// The value as it was written.
        found: String,
        /// A description of the valid values.
        expected: String,
    },
    /// The value is well formed, but conflicts with another setting. The text says how to fix it.
    #[error("{0}")]
    Clash(String),
    /// The file can't be read.
    #[error("can't be read: {cause}; {advice}")]
    Unreadable {
        /// The system's error message.
        cause: String,
        advice: &'static str,
    },
    /// The file is text in an encoding that TOML does not know.
    #[error("is {0}; save it as UTF-8")]
    Encoding(&'static str),
    /// The file is not valid TOML.
    #[error("is not valid TOML: {0}")]
    Syntax(String),
}

fn did_you_mean(nearest: Option<&str>) -> String {
    nearest.map_or_else(|| "; remove it".into(), |name| format!("; did you mean `{name}`?"))
}

/// One wrong setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{}{problem}", origin_part(.origin), key_part(.key))]
pub struct SettingError {
    /// Where it was given.
    pub origin: Origin,
    /// The setting's dotted key; empty for the file as a whole.
    pub key: String,
    pub problem: Problem,
}

fn origin_part(origin: &Origin) -> String {
    if *origin == Origin::Default { String::new() } else { format!("{origin}: ") }
}

fn key_part(key: &str) -> String {
    if key.is_empty() { String::new() } else { format!("`{key}`: ") }
}

/// Everything that is wrong with the settings, in the order of the sources. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsErrors(Vec<SettingError>);

impl SettingsErrors {
    /// Fails unless `errors` is empty.
    pub(super) fn check(errors: Vec<SettingError>) -> Result<(), Self> {
        if errors.is_empty() { Ok(()) } else { Err(Self(errors)) }
    }

    pub fn iter(&self) -> impl Iterator<Item = &SettingError> {
        self.0.iter()
    }

    /// Whether all errors come from flags, which makes them a usage error.
    pub fn are_all_from_flags(&self) -> bool {
        self.iter().all(|error| matches!(error.origin, Origin::Flag(_)))
    }
}

impl std::error::Error for SettingsErrors {}

impl fmt::Display for SettingsErrors {
    /// Writes a line for each error. Several errors are preceded by their count.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = self.0.as_slice() {
            return write!(f, "{only}");
        }
        write!(f, "{} settings are wrong:", self.0.len())?;
        self.iter().try_for_each(|error| write!(f, "\n  {error}"))
    }
}

/// Suggests the name with the smallest edit distance, if any is close. A name with the same last part counts as very
/// close (`min_free_bytes` for `storage.min_free_bytes`).
pub(super) fn nearest(wrong: &str, names: &[&str]) -> Option<String> {
    let last_part = |name: &str| name.rsplit('.').next().map(str::to_owned);
    let distance = |name: &str| {
        if last_part(name) == last_part(wrong) { 1 } else { strsim::levenshtein(wrong, name) }
    };
    let (distance, name) = names.iter().map(|name| (distance(name), *name)).min()?;
    (distance <= (wrong.len() / 3).max(2)).then(|| name.to_owned())
}
