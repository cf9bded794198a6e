//! The client of Starling, a leaderless key-value store.
//!
//! ```no_run
//! use std::collections::BTreeMap;
//!
//! use starling_client::Client;
//!
//! type Cart = BTreeMap<String, u32>;
//!
//! # async fn example() -> Result<(), starling_client::Error> {
//! let db = Client::new("http://localhost:7070,http://localhost:7080")?;
//! let carts = db.json::<Cart>("carts");
//! carts.configure(&BTreeMap::from([("documents", true)])).await?;
//! carts.increment("ada", "/tea", 1).await?;
//! println!("{:?}", carts.get("ada").await?.value);
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] holds the connections to the nodes. A [`Bucket`] is a group of keys with one value type. An [`Entry`] is a key's
//! value with its version, expiry and siblings. [`Bucket::update`] is the way to change something.
//!
//! Calls run on tokio. Set their options before `.await`: `carts.get("ada").timeout(Duration::from_secs(1)).await`. A
//! write may still be applied if its call is dropped early.

#![warn(missing_docs)]

mod answer;
mod bucket;
mod calls;
mod client;
mod content;
mod encoding;
mod entry;
mod error;
mod exact;
mod key;
mod network;
mod options;
mod properties;
mod rounding;
mod sending;
mod session;
mod values;

pub use answer::Answer;
pub use bucket::Bucket;
pub use calls::atomic::Atomic;
pub use calls::changes::{ChangePage, Changes, Wait};
pub use calls::count::Count;
pub use calls::edit::{Counters, Edit, Increment};
pub use calls::emptying::{Clear, DropBucket};
pub use calls::find::{Find, FindCount, FindKeys, FindOne, FindPage};
pub use calls::get::Get;
pub use calls::list::{Keys, List, Page, PageOf};
pub use calls::many::{GetMany, WriteMany};
pub use calls::request::Request;
pub use calls::touch::Touch;
pub use calls::update::Update;
pub use calls::write::{Delete, Put};
pub use client::{Builder, Client};
pub use entry::{Entry, Seen, Version};
pub use error::{Error, Failure, NotUnique, Silence, SomeFailed};
pub use key::Key;
pub use network::connector::Stream;
pub use options::{Level, Ttl};
pub use values::{Bytes, Format, Json, Text};

#[cfg(feature = "tls")]
pub use rustls;
