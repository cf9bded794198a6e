//! The folder of a dev cluster: a marker file, and a subfolder for each node.

use std::fs::{self, File, TryLockError};
use std::io::{Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::plan::{NodePlan, Plan};
use crate::site;
use starling_config::{MemoryLimit, Overrides, Settings};
use starling_types::SiteName;

/// The marker file. Only a folder that has it is ever emptied. It records the cluster's parameters, and is locked while
/// the cluster runs.
const MARKER: &str = "starling-dev.toml";

/// This file exists once the sites share their bucket. The name can't collide with a site's folder.
const CONNECTED: &str = ".sites-connected";

/// The number of nodes that were added with `--add`. The running `starling dev` watches this file.
const ADDED: &str = ".added-nodes";

/// The parameters that a cluster was created with. They can't change later, because nodes find each other by them.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Made {
    nodes: usize,
    base_port: u16,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sites: Vec<SiteName>,
}

/// A folder that is locked until this is dropped.
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    marker: File,
}

impl Folder {
    /// Creates the folder or reuses it, and locks it.
    pub(super) fn claim(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        fs::create_dir_all(path).with_context(|| format!("can't make the folder {shown}"))?;
        let path = path.canonicalize().with_context(|| format!("can't find {shown}"))?;
        refuse_foreign(&path)?;
        let marker = open_marker(&path)?;
        match marker.try_lock() {
            Ok(()) => Ok(Self { path, marker }),
            Err(TryLockError::WouldBlock) => {
                bail!(
                    "another `starling dev` is running in {shown}; stop it or name another \
                     --data-dir"
                )
            }
            Err(TryLockError::Error(error)) => Err(error).context("can't lock the folder"),
        }
    }

    /// Opens the folder of a cluster that another process runs, and returns the plan of its founders.
    pub(super) fn visit(path: &Path) -> anyhow::Result<(Self, Plan)> {
        let marker = File::open(path.join(MARKER)).ok();
        let folder =
            path.canonicalize().ok().zip(marker).map(|(path, marker)| Self { path, marker });
        let Some(folder) = folder.filter(Self::is_claimed) else {
            bail!(
                "no `starling dev` is running in {}; start it first, or name its --data-dir",
                path.display()
            );
        };
        let made =
            std::io::read_to_string(&folder.marker).context("can't read the folder's marker")?;
        let Made { nodes, base_port, sites } =
            toml::from_str(&made).context("the cluster is not set up yet")?;
        Ok((folder, Plan::new(nodes.try_into()?, base_port, sites)?))
    }

    /// Whether another process holds the lock.
    pub(super) fn is_claimed(&self) -> bool {
        let is_claimed = matches!(self.marker.try_lock_shared(), Err(TryLockError::WouldBlock));
        drop(self.marker.unlock());
        is_claimed
    }

    pub(super) fn added_nodes(&self) -> u16 {
        let text = fs::read_to_string(self.path.join(ADDED)).unwrap_or_default();
        text.trim().parse().unwrap_or_default()
    }

    /// Writes the folders and settings of the added nodes. The running `starling dev` then starts them.
    pub(super) fn add_nodes(&self, plan: &Plan) -> anyhow::Result<()> {
        plan.added().iter().try_for_each(|node| self.prepare_node(node, plan))?;
        crate::output::write_file(
            &self.path.join(ADDED),
            format!("{}\n", plan.added().len()).as_bytes(),
        )
    }

    /// Writes the nodes' folders and settings. With `fresh`, deletes the earlier nodes first.
    pub(super) fn prepare(&mut self, plan: &Plan, fresh: bool) -> anyhow::Result<()> {
        if fresh {
            self.empty()?;
            self.marker.set_len(0).context("can't empty the folder's marker")?;
        }
        made_alike(&mut self.marker, plan, &self.path)?;
        plan.nodes().iter().try_for_each(|node| self.prepare_node(node, plan))
    }

    fn empty(&mut self) -> anyhow::Result<()> {
        self.marker.rewind()?;
        let made =
            std::io::read_to_string(&self.marker).context("can't read the folder's marker")?;
        let sites = toml::from_str::<Made>(&made).map(|made| made.sites).unwrap_or_default();
        for site in sites.iter().map(|site| self.path.join(site.as_str())).filter(|it| it.is_dir())
        {
            remove_nodes(&site)?;
            // This fails if the folder has other files.
            drop(fs::remove_dir(site));
        }
        self.marker.rewind()?;
        remove_nodes(&self.path)
    }

    fn node(&self, node: &NodePlan) -> PathBuf {
        self.path.join(node.to_string())
    }

    pub(super) fn log(&self, node: &NodePlan) -> PathBuf {
        self.node(node).join("log")
    }

    pub(super) fn pid(&self, node: &NodePlan) -> PathBuf {
        self.node(node).join("pid")
    }

    /// The process that has last run a node. `None` before its first start.
    pub(super) fn process_id(&self, node: &NodePlan) -> Option<Pid> {
        Pid::from_raw(fs::read_to_string(self.pid(node)).ok()?.trim().parse().ok()?)
    }

    pub(super) fn settings(&self, node: &NodePlan) -> PathBuf {
        self.node(node).join("starling.toml")
    }

    fn data_dir(&self, node: &NodePlan) -> PathBuf {
        self.node(node).join("data")
    }

    /// The file with a node's own token. `None` if tokens are off.
    pub(super) fn admin_token(&self, node: &NodePlan) -> Option<PathBuf> {
        Some(self.data_dir(node).join("admin-token")).filter(|file| file.exists())
    }

    pub(super) fn has_connected_sites(&self) -> bool {
        self.path.join(CONNECTED).exists()
    }

    pub(super) fn note_connected_sites(&self) -> anyhow::Result<()> {
        crate::output::write_file(&self.path.join(CONNECTED), b"")
    }

    /// The last line of a node's log.
    pub(super) fn last_log_line(&self, node: &NodePlan) -> Option<String> {
        let log = fs::read(self.log(node)).ok()?;
        String::from_utf8_lossy(&log).lines().last().map(str::to_owned)
    }

    /// Creates a node's folder and settings. Keeps the settings of an earlier run if they still fit.
    fn prepare_node(&self, node: &NodePlan, plan: &Plan) -> anyhow::Result<()> {
        let data_dir = self.data_dir(node);
        fs::create_dir_all(&data_dir)
            .with_context(|| format!("can't make the folder {}", data_dir.display()))?;
        let file = self.settings(node);
        if file.exists() {
            return check_settings(&file, node, &data_dir);
        }
        let data_dir = data_dir.to_str().context("the path of --data-dir must be UTF-8")?;
        let pid_file = self.pid(node);
        let pid_file = pid_file.to_str().context("the path of --data-dir must be UTF-8")?;
        fs::write(&file, settings_of(node, plan, data_dir, pid_file)?)
            .with_context(|| format!("can't write {}", file.display()))
    }
}

/// Refuses a folder that has content but no marker: it belongs to someone else.
fn refuse_foreign(path: &Path) -> anyhow::Result<()> {
    let is_empty = fs::read_dir(path)?.next().is_none();
    if !is_empty && !path.join(MARKER).exists() {
        let shown = path.display();
        bail!("{shown} is not empty, and holds no dev cluster; name another --data-dir");
    }
    Ok(())
}

fn open_marker(path: &Path) -> anyhow::Result<File> {
    let path = path.join(MARKER);
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(&path).with_context(|| format!("can't open {}", path.display()))
}

fn is_node(name: &str) -> bool {
    name.strip_prefix("node-").is_some_and(|number| number.parse::<u16>().is_ok())
}

/// Deletes the nodes' folders in `path`, and the notes about them. The user's own files stay.
fn remove_nodes(path: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let path = entry.path();
        let removed = if name == CONNECTED || name == ADDED {
            fs::remove_file(&path)
        } else if entry.file_type()?.is_dir() && name.to_str().is_some_and(is_node) {
            fs::remove_dir_all(&path)
        } else {
            Ok(())
        };
        removed.with_context(|| format!("can't delete {}", path.display()))?;
    }
    Ok(())
}

/// Records the cluster's parameters, or checks the plan against those of an earlier run.
fn made_alike(marker: &mut File, plan: &Plan, path: &Path) -> anyhow::Result<()> {
    let nodes = plan.nodes_of(plan.sites.first()).count();
    let wanted = Made { nodes, base_port: plan.base_port, sites: plan.sites.clone() };
    let mut text = String::new();
    marker.read_to_string(&mut text).context("can't read the folder's marker")?;
    if text.is_empty() {
        marker.rewind()?;
        return marker
            .write_all(toml::to_string(&wanted)?.as_bytes())
            .context("can't write the folder's marker");
    }
    let made: Made = toml::from_str(&text)
        .with_context(|| format!("{MARKER} in {} is damaged", path.display()))?;
    if made != wanted {
        let Made { nodes, base_port, sites } = made;
        let sites = match site::list::as_flag(&sites) {
            Some(names) => format!(" --sites {names}"),
            None if wanted.sites.is_empty() => String::new(),
            None => " and no --sites".into(),
        };
        bail!(
            "{} holds a cluster made with --nodes {nodes} --base-port {base_port}{sites}; use these, or \
             --fresh to delete it, or another --data-dir",
            path.display()
        );
    }
    Ok(())
}

/// Checks that the settings file of an earlier run still matches the node. It may have been edited, or the folder
/// moved.
fn check_settings(file: &Path, node: &NodePlan, data_dir: &Path) -> anyhow::Result<()> {
    let settings = Settings::load(Some(file), std::iter::empty(), Overrides::default())?.settings;
    let found = (settings.id.as_str(), settings.http, settings.peer, settings.data_dir.as_path());
    if found != (node.id.as_str(), node.http, node.peer, data_dir) {
        bail!(
            "{} must say id = {:?}, http = \"{}\", peer = \"{}\", data_dir = {:?}; fix it, or delete it to have it \
             written again",
            file.display(),
            node.id,
            node.http,
            node.peer,
            data_dir
        );
    }
    Ok(())
}

/// The contents of a node's settings file.
fn settings_of(
    node: &NodePlan,
    plan: &Plan,
    data_dir: &str,
    pid_file: &str,
) -> anyhow::Result<String> {
    let mut table = toml::Table::new();
    table.insert("id".into(), node.id.clone().into());
    table.insert("http".into(), node.http.to_string().into());
    table.insert("peer".into(), node.peer.to_string().into());
    table.insert("data_dir".into(), data_dir.into());
    // This keeps the pid file correct if the node is restarted by hand.
    table.insert("pid_file".into(), pid_file.into());
    // The nodes share the machine, so their caches must not each grow with its memory.
    if MemoryLimit::of_this_process().is_some_and(|limit| limit.extra_cache_bytes() > 0) {
        let cache = ("block_cache_bytes".to_owned(), toml::Value::from("256MiB"));
        table.insert("storage".into(), toml::Value::Table([cache].into_iter().collect()));
    }
    let founders = || plan.nodes_of(node.site.as_ref());
    let founder = |node: &NodePlan| {
        let id = ("id".to_owned(), toml::Value::from(node.id.clone()));
        let peer = ("peer".to_owned(), toml::Value::from(node.peer.to_string()));
        toml::Value::Table([id, peer].into_iter().collect())
    };
    if plan.added().contains(node) {
        table.insert(
            "join".into(),
            founders().map(|it| it.peer.to_string()).collect::<Vec<_>>().into(),
        );
        table.insert("auto_join".into(), true.into());
    } else {
        table.insert("initial_nodes".into(), toml::Value::Array(founders().map(founder).collect()));
    }
    let text = toml::to_string(&table).context("can't write settings as TOML")?;
    Ok(format!(
        "# Written by `starling dev`, which reads it again and keeps what you change.\n{text}"
    ))
}
