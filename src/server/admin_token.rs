//! The file with this node's admin token. Anyone who can read the file has all rights in the cluster.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;

use starling_node::{AdminFile, Randomness};
use starling_protocol::bearer::{AdminToken, BearerToken};
use starling_rocks::DataFolder;
use starling_storage::BoxFuture;
use starling_types::TokenId;

/// The file's name in the data directory.
const NAME: &str = "admin-token";

/// Only the owner may access the file.
const MODE: u32 = 0o600;

pub(super) struct AdminTokenFile(Arc<TokenFile>);

struct TokenFile {
    folder: DataFolder,
    random: Randomness,
    present: Mutex<Present>,
}

#[derive(Clone, Copy)]
struct Present {
    token: AdminToken,
    is_new: bool,
}

impl AdminTokenFile {
    /// Reads the file in a data directory, or creates it if it is missing.
    pub(super) fn open(folder: &DataFolder, random: Randomness) -> anyhow::Result<Self> {
        let path = folder.named().join(NAME);
        let kept = read(&folder.held().join(NAME))
            .with_context(|| format!("can't read {}", path.display()))?;
        let present = match kept {
            Some(token) => Present { token: token.as_admin(), is_new: false },
            None => {
                let made = make(folder.held(), &random);
                let token = made.with_context(|| format!("can't write {}", path.display()))?;
                Present { token, is_new: true }
            }
        };
        let present = Mutex::new(present);
        Ok(Self(Arc::new(TokenFile { folder: folder.clone(), random, present })))
    }
}

impl AdminFile for AdminTokenFile {
    fn token(&self) -> AdminToken {
        self.0.present.lock().token
    }

    fn is_new(&self) -> bool {
        self.0.present.lock().is_new
    }

    fn renew(&self) -> BoxFuture<'_, io::Result<AdminToken>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let renewing = tokio::task::spawn_blocking(move || {
                let token = make(shared.folder.held(), &shared.random)?;
                *shared.present.lock() = Present { token, is_new: true };
                Ok(token)
            });
            renewing.await?
        })
    }
}

/// The token in a file; `None` if there is no file, or no token in it.
fn read(path: &Path) -> io::Result<Option<BearerToken>> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if fs::metadata(path)?.permissions().mode() & 0o077 != 0 {
        tracing::warn!(
            file = NAME,
            "the admin token was readable by other users; access is now restricted to its owner"
        );
        fs::set_permissions(path, Permissions::from_mode(MODE))?;
    }
    let token = str::from_utf8(&text).ok().and_then(|text| BearerToken::parse(text.trim()));
    if token.is_none() {
        tracing::warn!(file = NAME, "the file contains no token; creating a new one");
    }
    Ok(token)
}

/// Writes a new token file atomically. Other users can never read it.
fn make(dir: &Path, random: &Randomness) -> io::Result<AdminToken> {
    let token = BearerToken::new(TokenId::new(random.u64()), random.bytes());
    let unfinished = dir.join(format!("{NAME}.new"));
    // A temporary file left by a crash may have other permissions.
    match fs::remove_file(&unfinished) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&unfinished)?;
    writeln!(file, "{}", token.reveal())?;
    file.sync_all()?;
    fs::rename(&unfinished, dir.join(NAME))?;
    File::open(dir)?.sync_all()?;
    Ok(token.as_admin())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path) -> AdminTokenFile {
        let folder = DataFolder::hold(dir).expect("it can be opened");
        AdminTokenFile::open(&folder, Randomness::from_system().expect("there is some"))
            .expect("opened")
    }

    fn mode(dir: &Path) -> u32 {
        let of_file = fs::metadata(dir.join(NAME)).expect("it is there");
        of_file.permissions().mode() & 0o777
    }

    #[test]
    fn a_token_survives_restarts_and_is_recreated_if_it_was_lost() {
        let dir = tempfile::tempdir().expect("a folder");
        let first = open(dir.path());
        assert!(first.is_new() && mode(dir.path()) == MODE);
        let text = fs::read_to_string(dir.path().join(NAME)).expect("readable");
        let token = BearerToken::parse(text.trim()).expect("a token");
        assert_eq!(first.token(), token.as_admin());

        fs::set_permissions(dir.path().join(NAME), Permissions::from_mode(0o644)).expect("set");
        let second = open(dir.path());
        assert!(!second.is_new() && mode(dir.path()) == MODE);
        assert_eq!(second.token(), first.token());

        fs::write(dir.path().join(NAME), "").expect("written");
        let third = open(dir.path());
        assert!(third.is_new() && third.token() != first.token());
    }

    #[tokio::test]
    async fn a_renewed_token_replaces_the_one_in_the_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = open(dir.path());
        let before = file.token();
        let after = file.renew().await.expect("written");
        assert!(after != before && file.token() == after && open(dir.path()).token() == after);
    }
}
