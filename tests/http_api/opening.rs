//! Responses while the node opens its data.

use std::sync::Arc;

use starling_http::{Opening, Origins, Port, listen};
use starling_node::{Randomness, SystemClock};

use crate::client::Client;

#[tokio::test]
async fn a_node_that_opens_its_data_is_healthy_but_not_ready() {
    let listener = listen(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = listener.local_addr().expect("bound");
    let opening = Arc::new(Opening {
        origins: Origins::default(),
        clock: Arc::new(SystemClock),
        random: Randomness::from_seed(1),
        trouble: <_>::default(),
    });
    let answers = Arc::clone(&opening);
    let answering =
        tokio::spawn(async move { answers.answer_clients(&Port::from(listener)).await });
    for method in ["GET", "HEAD"] {
        let healthy = Client::connect(address).await.ask(method, "/healthz", &[]).await;
        assert_eq!((healthy.status, healthy.header("connection")), (200, Some("close")));
        assert_eq!(healthy.body.is_empty(), method == "HEAD");
        let unready = Client::connect(address).await.ask(method, "/readyz?", &[]).await;
        assert_eq!((unready.status, unready.header("starling-error")), (503, Some("not-ready")));
    }
    let mut client = Client::connect(address).await;
    let key = [("Idempotency-Key", "a")];
    let refused = client.ask_with(("PUT", "/v1/kv/b/healthz"), &key, "value").await;
    assert_eq!((refused.status, refused.problem().as_str()), (503, "not-ready"));
    assert_eq!(refused.json()["maybe_applied"], false);
    assert_eq!(refused.header("starling-replayed"), Some("false"));
    assert!(refused.header("date").is_some());
    client.closed().await;
    opening.meets_trouble("no space left on device");
    let unready = Client::connect(address).await.ask("GET", "/readyz", &[]).await;
    let why = unready.json()["detail"].as_str().map(str::to_owned);
    assert!(why.is_some_and(|why| why.contains("no space left")));
    opening.meets_trouble("no space left on device");
    let unready = Client::connect(address).await.ask("GET", "/readyz", &[]).await;
    let why = unready.json()["detail"].as_str().map(str::to_owned);
    assert!(why.is_some_and(|why| why.contains("no space left")));
    answering.abort();
}
