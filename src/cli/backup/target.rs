//! Where backups are stored: a folder, or a bucket of S3.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use clap::Args;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Setting};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};

use crate::exit::WrongUsage;

#[derive(Args, Debug)]
pub(super) struct TargetArgs {
    /// A folder, or s3://BUCKET/PREFIX. S3 uses the variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and
    /// AWS_ENDPOINT_URL
    target: String,
    /// Without keys for S3, get credentials from the metadata service of this EC2 instance
    #[arg(long)]
    instance_role: bool,
}

/// An open target.
pub(super) struct BackupTarget {
    pub(super) store: Arc<dyn ObjectStore>,
    /// `None` for S3.
    pub(super) folder: Option<PathBuf>,
    /// As it was typed.
    pub(super) name: String,
}

impl TargetArgs {
    /// Opens the target. A folder has to exist.
    pub(super) fn open(&self) -> anyhow::Result<BackupTarget> {
        let name = self.target.clone();
        if let Some(place) = name.strip_prefix("s3://") {
            return Ok(BackupTarget { store: self.open_s3(place)?, folder: None, name });
        }
        let folder = self.folder()?.canonicalize();
        let folder = folder.with_context(|| format!("can't open the folder {name}"))?;
        anyhow::ensure!(folder.is_dir(), "{name} is not a folder");
        let store = LocalFileSystem::new_with_prefix(&folder)?;
        let store = Arc::new(store.with_fsync(true).with_automatic_cleanup(true));
        Ok(BackupTarget { store, folder: Some(folder), name })
    }

    /// Opens the target. Creates a folder that is missing, for its owner alone.
    pub(super) fn create(&self) -> anyhow::Result<BackupTarget> {
        if !self.target.starts_with("s3://") {
            create_private(self.folder()?)?;
        }
        self.open()
    }

    fn folder(&self) -> Result<&Path, WrongUsage> {
        if self.target.is_empty() || self.target.contains("://") {
            let target = &self.target;
            return Err(WrongUsage(format!("{target:?} must be a folder or s3://BUCKET/PREFIX")));
        }
        Ok(Path::new(&self.target))
    }

    fn open_s3(&self, place: &str) -> anyhow::Result<Arc<dyn ObjectStore>> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let prefix = object_store::path::Path::parse(prefix).ok().filter(|_| !bucket.is_empty());
        let wrong = || WrongUsage(format!("{:?} must be s3://BUCKET/PREFIX", self.target));
        let prefix = prefix.ok_or_else(wrong)?;
        let retry = RetryConfig { max_retries: 6, ..RetryConfig::default() };
        let mut s3 = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
        if !self.instance_role && !has_credentials(&s3) {
            let why = "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use the role of this \
                       EC2 instance with --instance-role";
            return Err(WrongUsage(why.into()).into());
        }
        let endpoints = [S3Setting::S3Endpoint, S3Setting::Endpoint];
        let endpoint = endpoints.iter().find_map(|setting| s3.get_config_value(setting));
        if let Some(endpoint) = endpoint {
            let url = reqwest::Url::parse(&endpoint).ok();
            let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
            let why = format!("AWS_ENDPOINT_URL must begin with http:// or https://: {endpoint:?}");
            s3 = s3.with_allow_http(url.ok_or(WrongUsage(why))?.scheme() == "http");
        }
        // The default of 30 seconds is too short for a data file on a slow line.
        if std::env::var_os("AWS_TIMEOUT").is_none() {
            s3 = s3.with_config(S3Setting::Client(ClientConfigKey::Timeout), "15m");
        }
        // The S3 client takes no provider as a parameter. This fails only if one is installed already.
        drop(Arc::unwrap_or_clone(starling_tls::provider()).install_default());
        let s3 = s3.build().with_context(|| format!("can't open {}", self.target))?;
        Ok(Arc::new(PrefixStore::new(s3, prefix)))
    }
}

/// Whether the environment has keys, or names a source of credentials. Otherwise the client would ask the instance's
/// metadata service. Outside of EC2, that ends in a long wait and a confusing error.
fn has_credentials(s3: &AmazonS3Builder) -> bool {
    let sources: [&[S3Setting]; 4] = [
        &[S3Setting::AccessKeyId, S3Setting::SecretAccessKey],
        &[S3Setting::WebIdentityTokenFile, S3Setting::RoleArn],
        &[S3Setting::ContainerCredentialsRelativeUri],
        &[S3Setting::ContainerCredentialsFullUri, S3Setting::ContainerAuthorizationTokenFile],
    ];
    let is_set = |setting| s3.get_config_value(setting).is_some_and(|value| !value.is_empty());
    sources.iter().any(|settings| settings.iter().all(is_set))
}

/// Creates a folder that only its owner can read, unless it exists.
pub(super) fn create_private(folder: &Path) -> anyhow::Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.with_context(|| format!("can't create the folder {}", folder.display()))
}
