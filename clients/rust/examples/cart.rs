//! The first program of the README.

use std::collections::BTreeMap;

use starling_client::{Client, Error};

type Cart = BTreeMap<String, u32>;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let db = Client::new("http://localhost:7070,http://localhost:7080,http://localhost:7090")?;
    let carts = db.json::<Cart>("carts");
    // Before the first write: the nodes then merge concurrent changes.
    carts.configure(&BTreeMap::from([("documents", true)])).await?;
    carts.increment("ada", "/tea", 1).await?;
    println!("{:?}", carts.get("ada").await?.value.unwrap_or_default());
    Ok(())
}
