//! The hashes of a manifest. A file's hash includes its name, so a renamed file is noticed.

use std::path::Path;

use anyhow::Context as _;
use merkle_hash::{Algorithm, MerkleTree, bytes_to_hex};

use starling_api::checkpoints::{Manifest, SavedFile};

/// The hash of a file on the disk. Blocks.
///
/// # Errors
/// The file can't be read.
pub fn of_file(path: &Path) -> anyhow::Result<String> {
    let path = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?;
    let tree = MerkleTree::builder(path).algorithm(Algorithm::Blake3).hash_names(true).build()?;
    Ok(bytes_to_hex(tree.root.item.hash))
}

/// The hash that [`of_file`] returns for a file with this name and content.
pub fn of_content(name: &str, content: &[u8]) -> String {
    let content = Algorithm::Blake3.compute_hash(content);
    bytes_to_hex(Algorithm::Blake3.compute_hash_from_slices(name.as_bytes(), &content))
}

/// The manifest of these files.
pub(super) fn manifest(mut files: Vec<SavedFile>) -> Manifest {
    files.sort_by(|one, other| one.name.cmp(&other.name));
    let leaves: Vec<&[u8]> = files.iter().map(|file| file.hash.as_bytes()).collect();
    let root = Algorithm::Blake3.compute_merkle_hash(&leaves).unwrap_or_default();
    Manifest { hash: bytes_to_hex(root), files }
}
