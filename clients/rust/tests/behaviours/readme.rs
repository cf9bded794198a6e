//! Copies of the README's examples, which run against a real cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_client::{Client, Error, Level};

const README: &str = include_str!("../../README.md");
const SOURCES: [&str; 2] = [include_str!("readme.rs"), include_str!("../../examples/cart.rs")];

/// The lines without their indentation.
fn flat(text: &str) -> String {
    text.lines().map(str::trim).collect::<Vec<_>>().join("\n")
}

#[test]
fn all_examples_of_the_readme_are_compiled() {
    let sources = SOURCES.map(flat);
    let blocks: Vec<_> = README.split("```rust\n").skip(1).collect();
    assert!(blocks.len() > 5, "the README has only {} examples", blocks.len());
    for block in blocks {
        let code = block.split("```").next().unwrap();
        let is_compiled = sources.iter().any(|source| source.contains(flat(code).trim()));
        assert!(is_compiled, "no source has this example:\n{code}");
    }
}

/// Runs all examples, and checks what they find.
pub(crate) async fn run(db: &Client) -> Result<(), Error> {
    calls(db).await?;
    edits(db).await?;
    jobs(db).await?;
    options(db).await?;
    many_keys(db).await?;
    exact(db).await?;
    indexes(db).await?;
    changes(db).await?;
    sessions_and_limits(db).await?;
    the_rest(db).await
}

#[derive(Serialize, Deserialize)]
struct Session {
    user: u64,
}

async fn calls(db: &Client) -> Result<(), Error> {
    let sessions = db.json::<Session>("sessions");
    sessions.configure(&serde_json::json!({"resolve": "lww"})).await?; // the last write wins
    sessions.put("s1", &Session { user: 7 }).await?;
    let session = sessions.get("s1").await?;
    println!("{:?} {}", session.value.map(|it| it.user), sessions.get("s2").await?.exists);
    sessions.delete("s1").await?;
    assert!(!sessions.get("s1").await?.exists);

    let numbers = db.json::<u64>("numbers");
    // Other buckets can let two updates win while a node fails.
    numbers.configure(&serde_json::json!({"exact": true})).await?;
    let invoice = numbers.update("invoice", |last| *last.get_or_insert(0) += 1).await?;
    println!("{:?}", invoice.value);
    assert_eq!(invoice.value, Some(1));
    Ok(())
}

async fn edits(db: &Client) -> Result<(), Error> {
    let posts = db.json::<serde_json::Value>("posts");
    posts.configure(&serde_json::json!({"documents": true})).await?; // before the first write
    let views = posts.increment("hello", "/views", 1).await?;
    let edit = serde_json::json!({"increment": {"/views": 2}, "add": {"/tags": ["new"]}});
    println!("{views} {:?}", posts.edit("hello", &edit).await?);
    let expected = serde_json::json!({"tags": ["new"], "views": 3});
    assert_eq!((views, posts.get("hello").await?.value), (1, Some(expected)));

    let parcels = db.json::<serde_json::Value>("parcels");
    parcels.configure(&serde_json::json!({"exact": true})).await?;
    parcels.put("7", &serde_json::json!({"status": "lost"})).await?;
    let ship = serde_json::json!({"expect": {"/status": "open"}, "set": {"/status": "shipped"}});
    if let Err(error @ Error::Conflict(_)) = parcels.edit("7", &ship).await {
        println!("{:?} has another value", error.field());
    }
    assert_eq!(parcels.edit("7", &ship).await.unwrap_err().field(), Some("/status"));
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Job {
    owner: Option<String>,
}

async fn jobs(db: &Client) -> Result<(), Error> {
    let jobs = db.json::<Job>("jobs");
    let job = jobs.create("7", &Job { owner: None }).await?;

    let mine = Job { owner: Some("me".into()) };
    match jobs.put("7", &mine).replaces(&job).await {
        Ok(_) => println!("mine"),
        Err(Error::Conflict(_)) => println!("another worker was faster"),
        Err(Error::MaybeWritten(said)) => println!("may have happened, or may still: {said}"),
        Err(Error::Unavailable(_)) => println!("surely not written"),
        Err(error) => return Err(error),
    }
    assert!(matches!(jobs.put("7", &mine).replaces(&job).await, Err(Error::Conflict(_))));

    jobs.put("7", &Job { owner: None }).context("none").await?;
    assert!(matches!(jobs.get("7").await, Err(Error::Siblings(_))));
    if let Err(Error::Siblings(found)) = jobs.get("7").await {
        let values = jobs.siblings(&found)?;
        jobs.put("7", &values[0]).replaces(&found).await?;
    }
    assert!(jobs.get("7").await?.exists);
    Ok(())
}

async fn options(db: &Client) -> Result<(), Error> {
    let half_an_hour = Duration::from_secs(1800);
    let logins = db.text("logins").ttl(half_an_hour).consistency(Level::One);
    logins.put("ada", "10:15").timeout(Duration::from_secs(2)).await?;
    logins.touch("ada", half_an_hour).await?; // another half an hour from now on
    assert!(db.text("logins").get("ada").await?.expires.is_some());
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Order {
    total: u32,
}

async fn many_keys(db: &Client) -> Result<(), Error> {
    let orders = db.json::<Order>("orders");
    let grouped = serde_json::json!({"group_by": "/"});
    db.request("PATCH", "/v1/buckets/orders").json(&grouped).await?; // before the first write; keeps other properties

    let items = (0..2_500).map(|total| (format!("ada/{total:05}"), Order { total }));
    orders.put_many(items).await?;

    let mut all = orders.list("ada/0249");
    while let Some(order) = all.next().await? {
        println!("{} {}", order.key, order.value.total);
    }

    let page = orders.page("ada/").limit(3).reverse().await?;
    for order in page.entries {
        println!("{}", order?.key);
    }
    let more = orders.page("ada/").limit(3).reverse().cursor(page.next).await?; // `None` after the last page
    assert_eq!(more.entries[0].as_ref().map(|order| order.value.total).ok(), Some(2_496));
    Ok(())
}

async fn exact(db: &Client) -> Result<(), Error> {
    let market = db.json::<u32>("market");
    market.configure(&serde_json::json!({"exact": true})).await?; // before the first write
    let tea = market.put("stock/tea", &3).await?;

    for order in ["orders/1", "orders/2"] {
        match market.atomic().put("stock/tea", &2).replaces(&tea).create(order, &1).await {
            Ok(entries) => println!("{order} leaves {:?}", entries[0].value),
            Err(error @ Error::Conflict(_)) => println!("{} has changed", error.changed_keys()[0]),
            Err(error) => return Err(error),
        }
    }
    assert!(market.get("orders/1").await?.exists && !market.get("orders/2").await?.exists);
    Ok(())
}

async fn indexes(db: &Client) -> Result<(), Error> {
    let bills = db.json::<serde_json::Value>("bills");
    let by_status = serde_json::json!({"fields": ["/status", "/date"]});
    bills.configure(&serde_json::json!({"indexes": {"by-status": by_status}})).await?;
    bills.put("1", &serde_json::json!({"status": "paid", "date": "2026-11-30"})).await?;
    bills.put("2", &serde_json::json!({"status": "paid", "date": "2026-12-08"})).await?;

    let mut paid = bills.find("by-status").equal("paid").start("2026-12");
    while let Some(bill) = paid.next().await? {
        println!("{} {}", bill.key, bill.value["date"]);
    }
    let oldest = bills.find_one("by-status").equal("paid").await?; // `None` if nothing matches
    let matches = bills.find_count("by-status").equal("paid").await?;
    println!("{:?} {matches} {}", oldest.map(|bill| bill.key.to_string()), bills.count("").await?);
    assert_eq!((matches, bills.count("").await?), (2, 2));
    let first = bills.find_page("by-status").equal("paid").limit(1).await?;
    let second = bills.find_page("by-status").equal("paid").cursor(first.next).await?;
    assert_eq!((first.entries.len(), second.entries.len()), (1, 1));

    let users = db.json::<serde_json::Value>("users");
    let indexes = serde_json::json!({"by-mail": {"fields": ["/mail"], "unique": true}});
    users.configure(&serde_json::json!({"exact": true, "indexes": indexes})).await?;
    let user = serde_json::json!({"mail": "ada@example.org"});
    users.put("ada", &user).await?;
    if let Err(Error::NotUnique(refusal)) = users.put("eve", &user).await {
        println!("taken in {}", refusal.index);
    }
    assert!(!users.get("eve").await?.exists);
    Ok(())
}

async fn changes(db: &Client) -> Result<(), Error> {
    let news = db.text("news");
    news.configure(&serde_json::json!({"changes": true})).await?;
    let today = news.put("today", "rain").await?;

    let mut changes = news.changes("").since("beginning"); // without `since`: from now on
    loop {
        let page = changes.next().await?;
        for entry in page.entries {
            println!("{:?}", entry?.value);
        }
        if page.caught_up {
            break;
        }
    }

    news.put("today", "sun").await?;
    let changed = news.wait(&today, Duration::from_secs(30)).await?;
    assert_eq!(changed.and_then(|entry| entry.value).as_deref(), Some("sun"));
    Ok(())
}

async fn sessions_and_limits(db: &Client) -> Result<(), Error> {
    let profiles = db.session().text("profiles").consistency(Level::One);
    profiles.put("ada", "likes tea").await?;
    let cookie = profiles.token("ada")?;

    let elsewhere = db.session().text("profiles").consistency(Level::One);
    elsewhere.resume("ada", &cookie)?;
    let profile = elsewhere.get("ada").await?; // likes tea
    assert_eq!(profile.value.as_deref(), Some("likes tea"));

    let rates = db.text("rates");
    rates.put("euro", "1.08").await?;
    let rate = rates.get("euro").max_staleness(Duration::from_secs(10)).await?;
    println!("{:?} {:?}", rate.value, rate.staleness);
    assert_eq!(rate.staleness, Some(Duration::ZERO));

    let limits = serde_json::json!({"limits": {"stored_bytes": 1_000_000}});
    let properties: serde_json::Value = rates.configure(&limits).await?.json()?;
    assert_eq!(properties["limits"], limits["limits"]);
    Ok(())
}

async fn the_rest(db: &Client) -> Result<(), Error> {
    let cluster: serde_json::Value = db.request("GET", "/v1/cluster").await?.json()?;
    println!("{} nodes", cluster["nodes"].as_array().map_or(0, Vec::len));
    assert_eq!(cluster["nodes"].as_array().map(Vec::len), Some(3));
    Ok(())
}

/// Needs a file, and so is only compiled.
pub(crate) fn secured() -> Result<Client, Error> {
    let db = Client::builder("https://a:7070,https://b:7070")
        .ca_file("authority.pem")
        .token("starling_1_secret")
        .build()?;
    Ok(db)
}

#[test]
fn a_missing_ca_file_is_reported() {
    assert!(secured().unwrap_err().to_string().contains("authority.pem"));
}
