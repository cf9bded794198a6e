//! The TLS trust and the credentials of commands.

use std::path::{Path, PathBuf};

use anyhow::ensure;

use rustls::ClientConfig;

use crate::errors::WrongUsage;
use crate::scheme::SchemeRule;
use starling_tls::{PairFiles, trust};

/// The environment variable for the token. There is no flag for it, because other users can see flags.
const TOKEN: &str = "STARLING_TOKEN";

/// The files for TLS and authentication. They are read for each new client.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub ca: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
    pub client_pair: Option<PairFiles>,
}

impl Access {
    pub fn with_token_file(token_file: Option<PathBuf>) -> Self {
        Self { token_file, ..Self::default() }
    }

    /// Completes a node's address to a URL.
    pub fn url(&self, node: &str) -> String {
        self.scheme_rule().url(node)
    }

    pub fn scheme_rule(&self) -> SchemeRule {
        let has_token = self.token_file.is_some() || token_in_environment().is_some();
        SchemeRule { has_tls: self.ca.is_some(), has_token }
    }

    /// Loads the trusted certificate authorities and the client certificate.
    pub fn tls(&self) -> Result<ClientConfig, WrongUsage> {
        trust::client(self.ca.as_deref(), self.client_pair.as_ref())
            .map_err(|error| WrongUsage(error.to_string()))
    }

    /// The token to send, if there is one.
    pub fn token(&self) -> anyhow::Result<Option<String>> {
        let token = match &self.token_file {
            Some(file) => Some(read_flag_file("--token-file", file)?),
            None => token_in_environment(),
        };
        let token = token.map(|token| token.trim().to_owned());
        let is_wrong =
            token.as_ref().is_some_and(|token| !token.bytes().all(|b| b.is_ascii_graphic()));
        ensure!(!is_wrong, "the token contains invalid characters");
        Ok(token)
    }
}

fn token_in_environment() -> Option<String> {
    std::env::var(TOKEN).ok().filter(|token| !token.trim().is_empty())
}

/// Describes the failure without repeating a token that was given in place of its file.
fn unreadable(flag: &str, file: &Path, error: &std::io::Error) -> String {
    const TOKEN_BYTES: usize = "starling_".len() + 16 + 1 + 64;
    let name = file.to_string_lossy();
    if name.starts_with("starling_") && name.trim_end().len() == TOKEN_BYTES {
        return format!("{flag} takes the name of a file, not the token itself");
    }
    format!("{flag} {name}: {error}")
}

/// Reads the file that a flag names. It must not be empty.
pub fn read_flag_file(flag: &str, file: &Path) -> Result<String, WrongUsage> {
    let shown = file.display();
    let text = std::fs::read_to_string(file)
        .map_err(|error| WrongUsage(unreadable(flag, file, &error)))?;
    if text.trim().is_empty() {
        return Err(WrongUsage(format!("{flag} {shown}: it is empty")));
    }
    Ok(text)
}
