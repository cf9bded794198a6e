//! The checkpoints of a running node, in the folder `checkpoints` of its data directory.
//!
//! A checkpoint's hard links keep obsolete data files on the disk. So a checkpoint is deleted when nobody has read it
//! for a while, or when the node restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{groups, hashes};
use starling_api::checkpoints::{
    CheckpointView, HoldView, Manifest, PIECE_BYTES, SavedFile, SavedGroup, SavedTable,
};
use starling_http::{CheckpointError, Checkpoints};
use starling_node::Node;
use starling_rocks::{CheckpointReader, RocksStore, is_value_file};
use starling_storage::BoxFuture;
use starling_types::BackupId;

/// A checkpoint is deleted when nobody has asked for it for this long.
const LONGEST_UNUSED: Duration = Duration::from_mins(15);

/// The maximum number of checkpoints. Beyond it, a new checkpoint replaces the least recently used one.
const MAX_CHECKPOINTS: usize = 4;

struct KeptCheckpoint {
    tables: Vec<SavedTable>,
    groups: Vec<SavedGroup>,
    /// `None` while the hashes are computed.
    manifest: Option<Result<Manifest, String>>,
    used: Instant,
}

pub(crate) struct NodeCheckpoints {
    /// For tasks that outlive a request.
    this: Weak<Self>,
    node: Arc<Node>,
    store: Arc<RocksStore>,
    folder: PathBuf,
    background: Handle,
    kept: Mutex<BTreeMap<BackupId, KeptCheckpoint>>,
    /// Locked while a checkpoint is made.
    making: tokio::sync::Mutex<()>,
    /// The data files of the last manifest. They never change, so the next backup need not read them again.
    hashed: Mutex<BTreeMap<String, HashedFile>>,
    /// The files that were downloaded since the last manifest.
    downloaded: Mutex<BTreeSet<String>>,
}

struct HashedFile {
    file: SavedFile,
    /// The hash is older than the last manifest.
    is_reused: bool,
}

impl NodeCheckpoints {
    /// Deletes the checkpoints of earlier starts. The store must be open: its lock keeps other processes out.
    pub(crate) async fn open(
        node: &Arc<Node>,
        store: &Arc<RocksStore>,
        background: &Handle,
    ) -> Arc<Self> {
        let checkpoints = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            node: Arc::clone(node),
            store: Arc::clone(store),
            folder: store.folder().held().join("checkpoints"),
            background: background.clone(),
            kept: Mutex::default(),
            making: tokio::sync::Mutex::default(),
            hashed: Mutex::default(),
            downloaded: Mutex::default(),
        });
        remove(checkpoints.folder.clone()).await;
        background.spawn(delete_unused(Arc::downgrade(&checkpoints)));
        checkpoints
    }

    fn folder_of(&self, id: BackupId) -> PathBuf {
        self.folder.join(id.to_string())
    }

    async fn discard(&self, id: BackupId) {
        self.kept.lock().remove(&id);
        remove(self.folder_of(id)).await;
    }

    async fn make_new(self: Arc<Self>, id: BackupId) -> Result<(), CheckpointError> {
        let _alone = self.making.lock().await;
        if self.kept.lock().contains_key(&id) {
            return Ok(());
        }
        self.node.hold(id).ok_or(CheckpointError::NoHold)?;
        let (count, oldest) = {
            let kept = self.kept.lock();
            (kept.len(), kept.iter().min_by_key(|(_, kept)| kept.used).map(|(id, _)| *id))
        };
        if let Some(oldest) = oldest.filter(|_| count >= MAX_CHECKPOINTS) {
            self.discard(oldest).await;
        }
        let kept = match self.link_files(id).await {
            Ok(kept) => kept,
            Err(error) => {
                remove(self.folder_of(id)).await;
                return Err(error);
            }
        };
        self.kept.lock().insert(id, kept);
        let this = Arc::clone(&self);
        self.background.spawn_blocking(move || {
            let manifest = this.manifest_of(id).map_err(|error| format!("{error:#}"));
            if let Some(kept) = this.kept.lock().get_mut(&id) {
                kept.manifest = Some(manifest);
            }
        });
        Ok(())
    }

    /// Creates the checkpoint's folder. A replica or Raft member is recorded as complete only if it had all its data
    /// both before and after the files were linked.
    async fn link_files(&self, id: BackupId) -> Result<KeptCheckpoint, CheckpointError> {
        let mut tables = self.node.complete_replicas()?;
        let mut members = self.node.complete_members()?;
        tokio::fs::create_dir_all(&self.folder).await.map_err(of_disk)?;
        self.store.checkpoint(self.folder_of(id)).await.map_err(of_disk)?;
        for (table, after) in tables.iter_mut().zip(self.node.complete_replicas()?) {
            let after: BTreeSet<u32> = after.complete.into_iter().collect();
            table.complete.retain(|partition| after.contains(partition));
        }
        for (before, after) in members.iter_mut().zip(self.node.complete_members()?) {
            before.member = before.member.filter(|_| *before == after);
        }
        self.node.hold(id).ok_or(CheckpointError::NoHold)?;
        let folder = self.folder_of(id);
        let groups =
            spawn_blocking(move || groups::describe(&folder, members)).await.map_err(of_disk)?;
        let groups = groups.map_err(|error| of_disk(format!("{error:#}")))?;
        Ok(KeptCheckpoint { tables, groups, manifest: None, used: Instant::now() })
    }

    /// Hashes the files of a checkpoint, and checks the blocks of its new data files. Blocks.
    fn manifest_of(&self, id: BackupId) -> anyhow::Result<Manifest> {
        let mut hashed = self.hashed.lock();
        // A download fails if the file was damaged after it was hashed. The next attempt must not meet that hash again.
        let downloaded = std::mem::take(&mut *self.downloaded.lock());
        hashed.retain(|name, known| !(known.is_reused && downloaded.contains(name)));
        let mut files = Vec::new();
        for entry in fs::read_dir(self.folder_of(id))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            files.push(match hashed.get(&name) {
                Some(known) => known.file.clone(),
                None => {
                    let bytes = entry.metadata()?.len();
                    let hash = hashes::of_file(&entry.path())?;
                    SavedFile { name, bytes, hash }
                }
            });
        }
        // Verify the blocks too: a hash proves only that a copy equals the file, not that the file is intact.
        let reader = CheckpointReader::open(&self.folder_of(id), 64);
        let present: BTreeSet<&str> = files.iter().map(|file| file.name.as_str()).collect();
        let is_known = |name: &str| hashed.contains_key(name) && present.contains(name);
        let verified = reader.and_then(|reader| {
            reader
                .verify(|name| !is_known(name))
                .inspect_err(|_| self.store.note_damage_in(&reader))
        });
        verified.context("a data file of this node is damaged")?;
        let is_data = |name: &str| name.ends_with(".sst") || is_value_file(name);
        let data_files = files.iter().filter(|file| is_data(&file.name));
        let keep =
            |file: &SavedFile| HashedFile { file: file.clone(), is_reused: is_known(&file.name) };
        *hashed = data_files.map(|file| (file.name.clone(), keep(file))).collect();
        Ok(hashes::manifest(files))
    }

    /// Calls `look` with a checkpoint, and marks the checkpoint as used.
    fn using<T>(
        &self,
        id: BackupId,
        look: impl FnOnce(&KeptCheckpoint) -> Result<T, CheckpointError>,
    ) -> Result<T, CheckpointError> {
        let mut kept = self.kept.lock();
        let kept = kept.get_mut(&id).ok_or(CheckpointError::NoCheckpoint)?;
        kept.used = Instant::now();
        look(kept)
    }
}

impl Checkpoints for NodeCheckpoints {
    fn begin_hold(&self, id: BackupId) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async move { Ok(self.node.begin_hold(id).await?) })
    }

    fn hold(&self, id: BackupId) -> Result<HoldView, CheckpointError> {
        self.node.hold(id).ok_or(CheckpointError::NoHold)
    }

    fn end_hold(&self, id: BackupId) {
        self.node.end_hold(id);
    }

    fn make(&self, id: BackupId) -> BoxFuture<'_, Result<(), CheckpointError>> {
        // Spawn a task, so that a client's disconnect can't leave an orphaned folder.
        let this = self.this.upgrade().expect("the caller holds the `Arc`");
        let making = tokio::spawn(this.make_new(id));
        Box::pin(async { making.await.map_err(of_disk)? })
    }

    fn show(&self, id: BackupId) -> Result<CheckpointView, CheckpointError> {
        self.using(id, |kept| {
            let manifest = kept.manifest.clone().transpose().map_err(CheckpointError::Disk)?;
            Ok(CheckpointView {
                tables: kept.tables.clone(),
                groups: kept.groups.clone(),
                manifest,
            })
        })
    }

    fn read<'a>(
        &'a self,
        id: BackupId,
        file: &'a str,
        offset: u64,
    ) -> BoxFuture<'a, Result<Bytes, CheckpointError>> {
        Box::pin(async move {
            let (path, bytes) = self.using(id, |kept| {
                let mut files = kept.manifest.iter().flatten().flat_map(|it| &it.files);
                let found = files.find(|it| it.name == file).ok_or(CheckpointError::NoFile)?;
                Ok((self.folder_of(id).join(&found.name), found.bytes))
            })?;
            self.downloaded.lock().insert(file.into());
            let piece = spawn_blocking(move || read_piece(&path, offset.min(bytes))).await;
            piece.map_err(of_disk)?.map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => CheckpointError::NoCheckpoint,
                _ => of_disk(error),
            })
        })
    }

    fn delete(&self, id: BackupId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _alone = self.making.lock().await;
            self.discard(id).await;
        })
    }
}

fn read_piece(path: &Path, offset: u64) -> io::Result<Bytes> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut piece = Vec::with_capacity(PIECE_BYTES as usize);
    file.take(PIECE_BYTES).read_to_end(&mut piece)?;
    Ok(piece.into())
}

async fn delete_unused(checkpoints: Weak<NodeCheckpoints>) {
    loop {
        sleep(LONGEST_UNUSED / 15).await;
        let Some(checkpoints) = checkpoints.upgrade() else { return };
        let unused: Vec<BackupId> = {
            let kept = checkpoints.kept.lock();
            let unused = kept.iter().filter(|(_, kept)| kept.used.elapsed() >= LONGEST_UNUSED);
            unused.map(|(id, _)| *id).collect()
        };
        for id in unused {
            tracing::info!(backup = %id, "deleting a checkpoint that nobody reads");
            checkpoints.delete(id).await;
        }
    }
}

async fn remove(folder: PathBuf) {
    match tokio::fs::remove_dir_all(&folder).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(folder = %folder.display(), %error, "a checkpoint can't be deleted");
        }
        _ => {}
    }
}

fn of_disk(error: impl ToString) -> CheckpointError {
    CheckpointError::Disk(error.to_string())
}
