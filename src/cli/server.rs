//! `starling server`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use rustix::process::{Pid, Resource, Rlimit, Signal, getppid, getrlimit, setrlimit};
use tracing::{error, info, warn};

use super::exit::{self, Outcome};
use super::node_signals::{NodeSignals, Termination};
use super::output::tell;
use starling_admin::errors::WrongUsage;
use starling_admin::errors::in_one_line;
use starling_config::{Loaded, LogFormat, MemoryLimit, Overrides, Settings};
use starling_server::{Controls, NewCluster, Start, StartOptions, invited, return_freed_memory};
use starling_telemetry::AuditLog;
use starling_tls::invitation::Invitation;
use starling_types::NodeId;

/// Runs a node until SIGTERM. Settings come from the file, then from the environment
/// (STARLING_HTTP, ...), then from these flags; the later wins. SIGHUP reloads log.filter and reopens audit.file.
#[derive(Args, Debug)]
pub(super) struct ServerArgs {
    /// The settings file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// This node's name, unique in its cluster
    #[arg(long)]
    id: Option<String>,
    /// Where to listen for clients
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// Where to listen for other nodes
    #[arg(long, value_name = "ADDR")]
    peer: Option<String>,
    /// Address that clients use, if it differs from --http
    #[arg(long, value_name = "ADDR")]
    advertise_http: Option<String>,
    /// Address that other nodes use, if it differs from --peer
    #[arg(long, value_name = "ADDR")]
    advertise_peer: Option<String>,
    /// Where data is kept
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// This node's zone; the replicas of a key are placed in different zones
    #[arg(long)]
    zone: Option<String>,
    /// Nodes of the cluster to join
    #[arg(long, value_name = "PEER,...")]
    join: Option<String>,
    /// Join without waiting for an operator
    #[arg(long)]
    auto_join: bool,
    /// Whether callers need a token: enforce, warn or off. By default a node follows its cluster. The first nodes need
    /// this flag or the setting if they listen beyond loopback
    #[arg(long, value_name = "MODE")]
    auth: Option<String>,
    /// Web origins that may use this node from a browser, such as http://localhost:3000
    #[arg(long, value_name = "ORIGIN,...")]
    cors_origins: Option<String>,
    /// Empty the data directory and copy all data from the other nodes, once, after a disk was lost or damaged. Leave it
    /// out of later starts
    #[arg(long)]
    rebuild: bool,
    /// Go on without the files that the data directory lacks, even if no other node has their keys. With --rebuild,
    /// empty the directory even then. Leave it out of later starts
    #[arg(long)]
    accept_loss: bool,
    /// Open a copied data directory as part of a new cluster, which sends nothing to the old one. Give all copies the
    /// same NAME. Later starts with that NAME change nothing
    #[arg(long, value_name = "NAME", conflicts_with = "invitation")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    new_cluster: Option<String>,
    /// With --new-cluster: go on without the folders of these nodes
    #[arg(long, value_name = "NODE,...", requires = "new_cluster", value_delimiter = ',')]
    missing: Vec<NodeId>,
    /// With --new-cluster: merge folders whose layouts differ, or whose ages are more than gc_grace apart
    #[arg(long, requires = "new_cluster")]
    accept_differences: bool,
    /// Join with an invitation from `starling cluster invite`; `-` reads it from standard input
    #[arg(long, value_name = "FILE", conflicts_with = "rebuild")]
    invitation: Option<PathBuf>,
    /// End as soon as this process, which must be the parent, is gone: set by `starling dev`
    #[arg(long, value_name = "PID", hide = true)]
    parent_pid: Option<i32>,
}

pub(super) async fn run(args: ServerArgs) -> anyhow::Result<Outcome> {
    let file = args.config.clone();
    let mut format = None;
    let Err(error) = serve(args, &mut format).await else { return Ok(Outcome::Done) };
    match format.unwrap_or_else(|| LogFormat::load(file.as_deref(), std::env::vars_os())) {
        LogFormat::Text => Err(error),
        LogFormat::Json => {
            tell!("{}", starling_telemetry::tracing::last_json_line(&in_one_line(&error)));
            Ok(Outcome::Code(exit::of_failure(&error)))
        }
    }
}

/// Runs the node. Sets `format` once the log is set up.
async fn serve(args: ServerArgs, format: &mut Option<LogFormat>) -> anyhow::Result<()> {
    if let Some(parent) = args.parent_pid {
        end_with(parent)?;
    }
    let start = args.start();
    let invitation = args.invitation.as_deref().map(read_invitation).transpose()?;
    let flags = args.flags();
    let mut loaded = match &invitation {
        None => args.load(flags.clone())?,
        Some(invitation) => {
            let invited = Some(invited::settings_of(invitation)?);
            args.load(Overrides { invited, ..flags.clone() })?
        }
    };
    let log = starling_telemetry::tracing::init(&loaded.settings.log)?;
    *format = Some(loaded.settings.log.format);
    log_start(&loaded.settings);
    if let Some(invitation) = &invitation {
        invited::accept(invitation, &loaded.settings).await?;
        loaded = args.load(flags)?;
    }
    if let Some(limit) = MemoryLimit::of_this_process() {
        // A log macro does not evaluate its arguments if its level is off.
        let plan = loaded.fit_into(limit);
        info!("{plan}");
        return_freed_memory(limit.bytes);
    }
    let Loaded { settings, warnings, .. } = loaded;
    for warning in warnings {
        warn!("{warning}");
    }
    raise_file_limit();
    let signals = NodeSignals::catch().context("can't catch signals")?;
    let audit = AuditLog::open(&settings)
        .context("audit.file must be in a folder that this user can write")?;
    let controls = Arc::new(Controls::new(log, audit));
    let signalled = Arc::clone(&controls);
    let termination = Termination::of(&settings);
    let stop = async move {
        signals.until_stop(&signalled, termination, || args.reload(&signalled)).await
    };
    starling_server::run(settings, start, controls, stop).await
}

fn log_start(settings: &Settings) {
    let data_dir = std::path::absolute(&settings.data_dir);
    info!(
        version = env!("CARGO_PKG_VERSION"),
        id = %settings.id,
        http = %settings.http,
        peer = %settings.peer,
        advertise_http = %settings.advertise_http,
        advertise_peer = %settings.advertise_peer,
        data_dir = %data_dir.as_ref().unwrap_or(&settings.data_dir).display(),
        "starting"
    );
}

impl ServerArgs {
    fn start(&self) -> StartOptions {
        let new_cluster = self.new_cluster.clone().map(|name| NewCluster {
            name,
            missing: self.missing.iter().cloned().collect(),
            accepts_differences: self.accept_differences,
        });
        let accepts_loss = self.accept_loss;
        if self.rebuild {
            return StartOptions { start: Start::Rebuild, accepts_loss, rebuilds_in: new_cluster };
        }
        let start = new_cluster.map_or(Start::GoOn, Start::NewCluster);
        StartOptions { start, accepts_loss, rebuilds_in: None }
    }

    fn flags(&self) -> Overrides {
        Overrides {
            id: self.id.clone(),
            http: self.http.clone(),
            peer: self.peer.clone(),
            advertise_http: self.advertise_http.clone(),
            advertise_peer: self.advertise_peer.clone(),
            data_dir: self.data_dir.clone(),
            zone: self.zone.clone(),
            join: self.join.clone(),
            auto_join: self.auto_join,
            invited: None,
            auth: self.auth.clone(),
            cors_origins: self.cors_origins.clone(),
        }
    }

    /// Reads the settings again, and applies those that can change without a restart.
    fn reload(&self, controls: &Controls) {
        let loaded = self.load(self.flags()).inspect_err(|error| {
            error!(error = in_one_line(error), "the settings were not reloaded");
        });
        controls.reload(loaded.as_ref().ok().map(|loaded| &loaded.settings));
    }

    fn load(&self, flags: Overrides) -> anyhow::Result<Loaded> {
        Ok(Settings::load(self.config.as_deref(), std::env::vars_os(), flags)?)
    }
}

/// Reads an invitation from a file or stdin. The invitation itself is not a command-line argument, because other users
/// can see those.
fn read_invitation(path: &Path) -> anyhow::Result<Invitation> {
    let text = match path == Path::new("-") {
        true => std::io::read_to_string(std::io::stdin().lock()),
        false => std::fs::read_to_string(path),
    };
    let text =
        text.with_context(|| format!("can't read the invitation from {}", path.display()))?;
    Invitation::parse(&text).map_err(|error| WrongUsage(error.to_string()).into())
}

/// Asks the system to kill this process when its parent ends, however that ends.
#[cfg(target_os = "linux")]
fn end_with(parent: i32) -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .context("can't be bound to the parent")?;
    // The parent may have ended before this call.
    anyhow::ensure!(getppid().map(Pid::as_raw_pid) == Some(parent), "the parent has ended");
    Ok(())
}

/// Other systems have no such call, so a task watches the parent.
#[cfg(not(target_os = "linux"))]
fn end_with(parent: i32) -> anyhow::Result<()> {
    tokio::spawn(async move {
        while getppid().map(Pid::as_raw_pid) == Some(parent) {
            tokio::time::sleep(std::time::Duration::from_millis(250)).await;
        }
        rustix::process::kill_process(rustix::process::getpid(), Signal::KILL)
    });
    Ok(())
}

/// Raises the limit of open files: each connection and each file of the store takes one, and the
/// usual soft limit is 1,024.
pub(super) fn raise_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        return;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => info!(from = current, to = maximum, "raised the limit of open files"),
        Err(error) => warn!(limit = current, "can't raise the limit of open files: {error}"),
    }
}
