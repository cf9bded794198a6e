//! The hashes of a manifest. A file's hash includes its name, so a renamed file is noticed.

use std::fs::File;
use std::path::Path;

use anyhow::Context as _;
use merkle_hash::{Algorithm, bytes_to_hex};

use starling_api::checkpoints::{Manifest, SavedFile};

/// The hash of a file on the disk, which is read in pieces. Blocks.
///
/// # Errors
/// The file can't be read.
pub fn of_file(path: &Path) -> anyhow::Result<String> {
    let read = || {
        let mut content = blake3::Hasher::new();
        content.update_reader(File::open(path)?).map(|content| content.finalize())
    };
    let content = read().with_context(|| format!("can't read {}", path.display()))?;
    Ok(named(path.file_name().unwrap_or_default().as_encoded_bytes(), content))
}

/// The hash that [`of_file`] returns for a file with this name and content.
pub fn of_content(name: &str, content: &[u8]) -> String {
    named(name.as_bytes(), blake3::hash(content))
}

fn named(name: &[u8], content: blake3::Hash) -> String {
    bytes_to_hex(Algorithm::Blake3.compute_hash_from_slices(name, content.as_bytes()))
}

/// The manifest of these files.
pub(super) fn manifest(mut files: Vec<SavedFile>) -> Manifest {
    files.sort_by(|one, other| one.name.cmp(&other.name));
    let leaves: Vec<&[u8]> = files.iter().map(|file| file.hash.as_bytes()).collect();
    let root = Algorithm::Blake3.compute_merkle_hash(&leaves).unwrap_or_default();
    Manifest { hash: bytes_to_hex(root), files }
}
