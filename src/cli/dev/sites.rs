//! Makes the clusters of `starling dev --sites` share a bucket.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use super::folder::Folder;
use super::plan::Plan;

use crate::site;
use starling_admin::access::Access;
use starling_admin::client::{Client, problem, read};
use starling_api::sites::SiteChange;
use starling_api::tokens::MadeToken;
use starling_types::SiteName;

const BUCKET: &str = "demo";

const FIRST_COPY_TIMEOUT: Duration = Duration::from_secs(60);

struct DevSite<'a> {
    name: &'a SiteName,
    client: Client,
    address: SiteChange,
}

/// Connects the sites, and waits until changes flow. Each step can be repeated after an interrupted start.
pub(super) async fn connect(plan: &Plan, folder: &Folder) -> anyhow::Result<()> {
    // Connect only on the first start, to keep the user's changes. A removed site could not be added again anyway.
    if plan.sites.is_empty() || folder.has_connected_sites() {
        return Ok(());
    }
    let mut sites = Vec::new();
    for name in &plan.sites {
        sites.push(DevSite::open(name, plan, folder).await?);
    }
    for site in &sites {
        let shared = site.share(&sites).await;
        shared.with_context(|| format!("site {} can't share the bucket {BUCKET}", site.name))?;
    }
    folder.note_connected_sites()?;
    let begun = Instant::now();
    for site in &sites {
        site.catch_up(&sites, begun).await?;
    }
    Ok(())
}

impl<'a> DevSite<'a> {
    async fn open(name: &'a SiteName, plan: &Plan, folder: &Folder) -> anyhow::Result<Self> {
        let nodes: Vec<_> = plan.nodes_of(Some(name)).collect();
        let urls: Vec<_> = nodes.iter().map(|node| format!("http://{}", node.http)).collect();
        let admin_token = folder.admin_token(nodes[0]);
        let client =
            crate::client::connect(&urls[0], &Access::with_token_file(admin_token.clone()))?;
        let mut address = SiteChange { urls, ca: None, token: None };
        if admin_token.is_some() {
            let request = json!({"name": "sites", "rights": ["replicate"], "buckets": ["*"]});
            let made: MadeToken = read(&client.post_json("/v1/tokens", &request).await?)?;
            address.token = Some(made.secret);
        }
        Ok(Self { name, client, address })
    }

    async fn share(&self, all: &[Self]) -> anyhow::Result<()> {
        let mut names = Vec::new();
        for other in all.iter().filter(|other| other.name != self.name) {
            self.change("PUT", &site::path(other.name), &json!(other.address)).await?;
            names.push(other.name);
        }
        self.change("PATCH", &format!("/v1/buckets/{BUCKET}"), &json!({"sites": names})).await
    }

    async fn change(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<()> {
        let request = || self.client.request(method, path).json(body);
        let response = self.client.send_patiently(request).await?;
        ensure!(response.status.is_success(), problem(&response));
        Ok(())
    }

    async fn catch_up(&self, all: &[Self], begun: Instant) -> anyhow::Result<()> {
        for other in all.iter().filter(|other| other.name != self.name) {
            while let Err(error) = site::wait::check(&self.client, other.name, begun).await {
                ensure!(begun.elapsed() < FIRST_COPY_TIMEOUT, "site {}: {error}", self.name);
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}
