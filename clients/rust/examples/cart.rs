//! The first program of the README.

use std::collections::BTreeMap;

use starling_client::{Client, Error};

type Cart = BTreeMap<String, u32>;

/// Merges two carts that were written concurrently. Keeps the larger quantity of each item.
fn merge(mut one: Cart, other: Cart) -> Cart {
    for (item, count) in other {
        let known = one.entry(item).or_default();
        *known = count.max(*known);
    }
    one
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let db = Client::new("http://localhost:7070,http://localhost:7080,http://localhost:7090")?;
    let carts = db.json::<Cart>("carts").merge(merge);

    let add_tea = |cart: &mut Option<Cart>| {
        // Runs again if another writer was faster.
        *cart.get_or_insert_default().entry("tea".into()).or_default() += 1;
    };
    carts.update("ada", add_tea).await?;
    println!("{:?}", carts.get("ada").await?.value.unwrap_or_default());
    Ok(())
}
