//! The layout of the files in a backup target.
//!
//! ```text
//! backups/NAME/plan.json          stored first
//! backups/NAME/nodes/NODE.json    the node's manifest, stored before its files
//! files/NODE/HASH-FILE            shared by all backups whose manifests name it
//! backups/NAME/complete.json      stored last
//! deleting/ID                     exists while a command deletes files
//! ```

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use object_store::path::Path;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::documents::{Document, seal, unseal};
use super::target::BackupTarget;
use starling_api::checkpoints::{Manifest, SavedFile};
use starling_types::NodeId;

pub(crate) const BACKUPS: &str = "backups";
pub(crate) const FILES: &str = "files";

pub(crate) fn plan_path(backup: &str) -> Path {
    Path::from_iter([BACKUPS, backup, "plan.json"])
}

pub(crate) fn completion_path(backup: &str) -> Path {
    Path::from_iter([BACKUPS, backup, "complete.json"])
}

pub(crate) fn manifest_path(backup: &str, node: &NodeId) -> Path {
    Path::from_iter([BACKUPS, backup, "nodes", &format!("{node}.json")])
}

pub(crate) fn file_path(node: &NodeId, file: &SavedFile) -> Path {
    Path::from_iter([FILES, node.as_str(), &format!("{}-{}", file.hash, file.name)])
}

/// Extracts the node from a path made by [`file_path`].
pub(crate) fn node_of_file(path: &Path) -> Option<NodeId> {
    let [FILES, node, file] = path.as_ref().split('/').collect::<Vec<_>>()[..] else { return None };
    let (hash, name) = file.split_once('-')?;
    let is_hash = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    NodeId::new(node).ok().filter(|_| is_hash && is_plain(name))
}

/// Whether a name is safe as the name of a local file.
pub(crate) fn is_plain(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-'))
}

/// Whether this is the name of a file or folder that a file manager or a NAS creates automatically.
pub(crate) fn is_litter(name: &str) -> bool {
    name.starts_with(['.', '@', '#'])
        || ["thumbs.db", "desktop.ini"].iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// The JSON files that are present in a backup's folder.
#[derive(Debug, Default)]
pub struct BackupFolder {
    pub is_complete: bool,
    pub manifests: BTreeSet<NodeId>,
}

/// The files that backups use.
#[derive(Debug, Default)]
pub struct UsedFiles {
    files: BTreeSet<Path>,
    /// Nodes with a damaged manifest. Any file of these nodes may be in use.
    unknown: BTreeSet<NodeId>,
}

impl UsedFiles {
    /// Whether an undamaged manifest lists the file.
    pub fn names(&self, path: &Path) -> bool {
        self.files.contains(path)
    }

    pub fn may_have(&self, path: &Path) -> bool {
        self.names(path) || node_of_file(path).is_some_and(|it| self.unknown.contains(&it))
    }
}

impl BackupTarget {
    /// The sizes of all data files.
    pub async fn files(&self) -> anyhow::Result<BTreeMap<Path, u64>> {
        Ok(self.list(FILES).await?.into_iter().map(|file| (file.location, file.size)).collect())
    }

    /// All backups, also unfinished ones, by their names.
    pub async fn backups(&self) -> anyhow::Result<BTreeMap<String, BackupFolder>> {
        let mut backups: BTreeMap<String, BackupFolder> = BTreeMap::new();
        for object in self.list(BACKUPS).await? {
            match object.location.as_ref().split('/').collect::<Vec<_>>()[..] {
                [_, name, "plan.json"] => drop(backups.entry(name.into()).or_default()),
                [_, name, "complete.json"] => {
                    backups.entry(name.into()).or_default().is_complete = true;
                }
                [_, name, "nodes", file] => {
                    let node = file.strip_suffix(".json").and_then(|it| NodeId::new(it).ok());
                    if let Some(node) = node.filter(|_| !is_litter(file)) {
                        backups.entry(name.into()).or_default().manifests.insert(node);
                    }
                }
                _ => {}
            }
        }
        Ok(backups)
    }

    /// Adds the files that a backup's manifests name.
    pub async fn add_used(
        &self,
        used: &mut UsedFiles,
        name: &str,
        folder: &BackupFolder,
    ) -> anyhow::Result<()> {
        for node in &folder.manifests {
            match self.read::<Manifest>(&manifest_path(name, node)).await? {
                Document::Sound(manifest) => {
                    used.files.extend(manifest.files.iter().map(|file| file_path(node, file)));
                }
                Document::Damaged => drop(used.unknown.insert(node.clone())),
                Document::Missing => {}
            }
        }
        Ok(())
    }

    pub async fn read<T: DeserializeOwned>(&self, path: &Path) -> anyhow::Result<Document<T>> {
        let Some(file) = self.get(path).await? else { return Ok(Document::Missing) };
        unseal(&file).with_context(|| format!("can't read {}", self.shown(path)))
    }

    pub async fn write(&self, path: &Path, content: &impl Serialize) -> anyhow::Result<()> {
        self.put(path, seal(content).into()).await
    }

    /// Reads a node's manifest. It is an error if that is missing or damaged.
    pub async fn manifest(&self, backup: &str, node: &NodeId) -> anyhow::Result<Manifest> {
        let path = manifest_path(backup, node);
        let manifest: Manifest = match self.read(&path).await? {
            Document::Sound(manifest) => manifest,
            Document::Missing => bail!("{} is missing", self.shown(&path)),
            Document::Damaged => bail!("{} is damaged", self.shown(&path)),
        };
        let are_plain = manifest.files.iter().all(|file| is_plain(&file.name));
        ensure!(are_plain, "{} lists an invalid file name", self.shown(&path));
        Ok(manifest)
    }
}
