//! A cluster with certificates, and a client that trusts its authority.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::Value;
use starling_tls::{PairFiles, trust};
use starling_types::Release;

use crate::cluster::Cluster;
use crate::process::{eventually, run};

/// How long a cluster may take to be ready, on a machine that does other things too.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// A folder with a certificate authority and the certificates that it has signed.
#[derive(Debug)]
pub(crate) struct Certificates {
    pub folder: PathBuf,
}

impl Certificates {
    /// Creates a certificate authority.
    pub(crate) async fn new(folder: PathBuf) -> Self {
        let certificates = Self { folder };
        certificates.cert(&["init"]).await;
        certificates
    }

    /// Runs `starling cert`, and returns what it prints.
    pub(crate) async fn cert(&self, arguments: &[&str]) -> String {
        let dir = self.folder.to_str().expect("UTF-8");
        let output = run(&[&["cert"], arguments, &["--dir", dir]].concat()).await;
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.pem"))
    }

    pub(crate) fn pair(&self, name: &str) -> PairFiles {
        PairFiles { certificate: self.file(name), key: self.file(&format!("{name}-key")) }
    }

    /// A client that trusts the certificate authority, and presents the certificate `shown`, if any.
    pub(crate) fn client(&self, shown: Option<&str>) -> reqwest::Client {
        let shown = shown.map(|name| self.pair(name));
        let tls = trust::client(Some(&self.file("authority")), shown.as_ref()).expect("readable");
        let client = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy();
        client.timeout(Duration::from_secs(20)).build().expect("a client")
    }
}

/// Nodes that speak nothing but TLS.
#[derive(Debug)]
pub(crate) struct Secured {
    pub cluster: Cluster,
    pub certificates: Certificates,
    pub client: reqwest::Client,
}

impl Secured {
    /// Starts n nodes, and waits until all are ready.
    pub(crate) async fn start(n: usize, further: &str) -> Self {
        let mut cluster = Cluster::planned(n, "");
        let certificates = Certificates::new(cluster.folder().join("certs")).await;
        for i in 0..n {
            let mut tls = certificates.cert(&["node", &cluster.nodes[i].id]).await;
            if i == 0 {
                // Only the first node gets the key of the certificate authority. That is enough to issue certificates
                // for new nodes.
                let key = certificates.file("authority-key");
                tls += &format!("authority_key = {key:?}\n");
            }
            cluster.write_settings(i, &format!("{further}{tls}"));
            cluster.launch(i);
        }
        let client = certificates.client(None);
        let secured = Self { cluster, certificates, client };
        for i in 0..n {
            secured.wait_ready(i).await;
            eventually("the feature level rises", READY_WITHIN, || async {
                secured.status(i).await["feature_level"] == Release::THIS.level.get()
            })
            .await;
        }
        secured
    }

    pub(crate) fn url(&self, i: usize, path: &str) -> String {
        format!("https://{}{path}", self.cluster.http(i))
    }

    pub(crate) async fn wait_ready(&self, i: usize) {
        let url = self.url(i, "/readyz");
        eventually("the node is ready", READY_WITHIN, || async {
            self.client.get(&url).send().await.is_ok_and(|answer| answer.status().is_success())
        })
        .await;
    }

    /// Node i's admin token, if it has one.
    pub(crate) fn token(&self, i: usize) -> Option<String> {
        fs::read_to_string(self.cluster.nodes[i].data_dir().join("admin-token")).ok()
    }

    /// Asks node i, as its administrator.
    pub(crate) async fn ask(
        &self,
        i: usize,
        method: Method,
        path: &str,
        body: &str,
    ) -> (StatusCode, String) {
        let mut request = self.client.request(method, self.url(i, path)).body(body.to_owned());
        request = request.header("Content-Type", "application/json");
        if let Some(token) = self.token(i) {
            request = request.bearer_auth(token.trim());
        }
        let answer = request.send().await.expect("an answer");
        (answer.status(), answer.text().await.expect("a body"))
    }

    pub(crate) async fn status(&self, i: usize) -> Value {
        let (status, text) = self.ask(i, Method::GET, "/v1/cluster", "").await;
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).expect("JSON")
    }
}
