//! `starling site`.

mod drain;
pub(crate) mod list;
mod rejoin;
mod status;
pub(crate) mod wait;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use starling_client::Request;

use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::exit::Outcome;
use crate::output;
use starling_admin::access::read_flag_file;
use starling_admin::client::{Client, problem, send};
use starling_admin::errors::{Refused, WrongUsage};
use starling_admin::scheme::{SchemeRule, advise_on_plain_port};
use starling_admin::sites::SITES_PATH;
use starling_api::sites::{SiteChange, SiteView, SitesView};
use starling_types::SiteName;

#[derive(Debug, Subcommand)]
pub(super) enum SiteCommand {
    /// Make another cluster known to this one, or change how it is reached
    ///
    /// A repeated command replaces the URLs, the certificate authority and the token together.
    /// Share buckets with `starling bucket set BUCKET --sites NAME`.
    Add(AddSiteArgs),
    /// Show how far this site and the others are behind each other, for each shared bucket
    Status(status::SiteStatusArgs),
    /// Wait until this site has all writes that another one had acknowledged at quorum before this command
    Wait(wait::SiteWaitArgs),
    /// Pull all keys from a site again
    Copy(SiteArgs),
    /// Resume sharing after this site was restored from older copies of its disks
    ///
    /// Removes the keys that other sites have deleted since, and keeps the writes made after the restore.
    Rejoin(rejoin::RejoinArgs),
    /// End all sharing with a site for good, after both sites have each other's writes. The keys stay
    Remove(RemoveSiteArgs),
}

#[derive(Args, Debug)]
pub(super) struct SiteArgs {
    /// The other site
    name: SiteName,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct AddSiteArgs {
    /// A name for the other site. Only this cluster uses it
    #[arg(value_parser = list::parse_name)]
    name: SiteName,
    /// The HTTP ports of some nodes of the other site. Every node of this cluster has to reach them. With a token,
    /// HOST:PORT means https, except on loopback
    #[arg(long, value_name = "URL,...", value_delimiter = ',', required = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    url: Vec<String>,
    /// The certificate authority of the other site, such as its authority.pem [default: those that the nodes' machines trust]
    #[arg(long, value_name = "FILE")]
    site_ca: Option<PathBuf>,
    /// A file with a token of the other site that has the right replicate
    #[arg(long, value_name = "FILE")]
    site_token_file: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct RemoveSiteArgs {
    #[command(flatten)]
    consent: Consent,
    /// Don't wait for the last writes
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    site: SiteArgs,
}

pub(super) async fn run(command: SiteCommand) -> anyhow::Result<Outcome> {
    match command {
        SiteCommand::Add(args) => add(&args).await?,
        SiteCommand::Status(args) => status::run(&args).await?,
        SiteCommand::Wait(args) => wait::run(&args).await?,
        SiteCommand::Copy(args) => copy(&args).await?,
        SiteCommand::Rejoin(args) => rejoin::run(&args).await?,
        SiteCommand::Remove(args) => remove(&args).await?,
    }
    Ok(Outcome::Done)
}

pub(crate) fn path(name: &SiteName) -> String {
    format!("{SITES_PATH}/{name}")
}

async fn add(args: &AddSiteArgs) -> anyhow::Result<()> {
    let read = |flag, file: Option<&Path>| file.map(|file| read_flag_file(flag, file)).transpose();
    let token = read("--site-token-file", args.site_token_file.as_deref())?;
    let ca = read("--site-ca", args.site_ca.as_deref())?;
    // The whole file is stored in the cluster state, so it must not contain a private key.
    ensure!(
        !ca.as_ref().is_some_and(|pem| pem.contains("PRIVATE KEY")),
        WrongUsage("--site-ca: the file has a private key; name one with only certificates".into())
    );
    let rule = SchemeRule { has_tls: ca.is_some(), has_token: token.is_some() };
    let address = SiteChange {
        urls: args.url.iter().map(|url| rule.url(url.trim())).collect(),
        ca,
        token: token.map(|token| token.trim().to_owned()),
    };
    let client = if rule.has_token { args.node.client_for_token()? } else { args.node.client()? };
    let name = &args.name;
    match change(client.request("PUT", &path(name)).json(&address)).await {
        Err(error) if error.is::<Refused>() => return Err(advise_on_plain_port(error, "--url")),
        changed => changed?,
    }
    Ok(output::write_line(&format!("site {name} is at {}", address.urls.join(", ")))?)
}

async fn copy(SiteArgs { name, node }: &SiteArgs) -> anyhow::Result<()> {
    let client = node.client()?;
    let site = fetch_site(&client, name).await?;
    require_shared(name, &site)?;
    change(client.request("POST", &format!("{}/copy", path(name)))).await?;
    Ok(output::write_line(&format!(
        "copying {} from {name}; `starling site wait {name}` waits for the end",
        list::join(site.buckets.keys())
    ))?)
}

async fn remove(args: &RemoveSiteArgs) -> anyhow::Result<()> {
    let client = args.site.node.client()?;
    let name = &args.site.name;
    if !args.consent.yes {
        let site = fetch_site(&client, name).await?;
        let effect = match list::join(site.buckets.keys()).as_str() {
            "" => "It shares no bucket".into(),
            buckets => format!(
                "That ends the sharing of {buckets} for good. If {name} still runs, stop its clients first. The command \
                 waits for their writes"
            ),
        };
        consent::ask(&format!("remove site {name}. {effect}")).await?;
    }
    drain::drain(&client, &[name.clone()].into(), None, !args.no_wait).await?;
    change(client.request("DELETE", &path(name))).await?;
    Ok(output::write_line(&format!("removed site {name}"))?)
}

/// Sends a request whose response has no body.
async fn change(request: Request) -> anyhow::Result<()> {
    let response = send(request).await?;
    ensure!(response.status.is_success(), problem(&response));
    Ok(())
}

async fn fetch_site(client: &Client, name: &SiteName) -> anyhow::Result<SiteView> {
    find(client.get(SITES_PATH).await?, name)
}

fn find(mut all: SitesView, name: &SiteName) -> anyhow::Result<SiteView> {
    all.sites.remove(name).with_context(|| match list::join(all.sites.keys()).as_str() {
        "" => format!("this cluster knows no site {name}; add it with `starling site add`"),
        known => format!("this cluster knows no site {name}; its other sites are: {known}"),
    })
}

fn require_shared(name: &SiteName, site: &SiteView) -> anyhow::Result<()> {
    ensure!(
        !site.buckets.is_empty(),
        "no bucket is shared with {name}; share one with `starling bucket set BUCKET --sites {name}`"
    );
    Ok(())
}
