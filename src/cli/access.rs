//! The TLS trust and the credentials of commands.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::Args;
use rustls::ClientConfig;

use super::exit::WrongUsage;
use starling_tls::{PairFiles, trust};

/// The environment variable for the token. There is no flag for it, because other users can see flags.
const TOKEN: &str = "STARLING_TOKEN";

/// Flags for TLS and authentication.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct AccessArgs {
    /// The certificates to trust for https, such as the authority.pem of `starling cert` [default: those that
    /// this machine trusts]
    #[arg(long, value_name = "FILE", env = "STARLING_CA", hide_env_values = true)]
    ca: Option<PathBuf>,
    /// A file with the token to send; or put the token itself into STARLING_TOKEN
    #[arg(long, value_name = "FILE", env = "STARLING_TOKEN_FILE", hide_env_values = true)]
    token_file: Option<PathBuf>,
    /// The client certificate to present, as made by `starling cert client`
    #[arg(long, value_name = "FILE", requires = "client_key")]
    #[arg(env = "STARLING_CLIENT_CERTIFICATE", hide_env_values = true)]
    client_certificate: Option<PathBuf>,
    /// The private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "client_certificate")]
    #[arg(env = "STARLING_CLIENT_KEY", hide_env_values = true)]
    client_key: Option<PathBuf>,
}

impl AccessArgs {
    pub(super) fn with_token_file(token_file: Option<PathBuf>) -> Self {
        Self { token_file, ..Self::default() }
    }

    /// Completes a node's address to a URL.
    pub(super) fn url(&self, node: &str) -> String {
        with_scheme(node, self.ca.is_some())
    }

    /// Loads the trusted certificate authorities and the client certificate.
    pub(super) fn tls(&self) -> Result<ClientConfig, WrongUsage> {
        let pair = self.client_certificate.clone().zip(self.client_key.clone());
        let shown = pair.map(|(certificate, key)| PairFiles { certificate, key });
        trust::client(self.ca.as_deref(), shown.as_ref())
            .map_err(|error| WrongUsage(error.to_string()))
    }

    /// The token to send, if there is one.
    pub(super) fn token(&self) -> anyhow::Result<Option<String>> {
        let token = match &self.token_file {
            Some(file) => Some(read_flag_file("--token-file", file)?),
            None => std::env::var(TOKEN).ok().filter(|token| !token.trim().is_empty()),
        };
        let token = token.map(|token| token.trim().to_owned());
        let is_wrong =
            token.as_ref().is_some_and(|token| !token.bytes().all(|b| b.is_ascii_graphic()));
        ensure!(!is_wrong, "the token contains invalid characters");
        Ok(token)
    }
}

/// Completes an address to a URL. A certificate authority implies https.
pub(super) fn with_scheme(address: &str, has_ca: bool) -> String {
    match (address.contains("://"), has_ca) {
        (true, _) => address.into(),
        (false, true) => format!("https://{address}"),
        (false, false) => format!("http://{address}"),
    }
}

/// Reads the file that a flag names. It must not be empty.
pub(super) fn read_flag_file(flag: &str, file: &Path) -> Result<String, WrongUsage> {
    let shown = file.display();
    let text = std::fs::read_to_string(file)
        .map_err(|error| WrongUsage(format!("{flag} {shown}: {error}")))?;
    if text.trim().is_empty() {
        return Err(WrongUsage(format!("{flag} {shown}: it is empty")));
    }
    Ok(text)
}
