//! Merges the pages of several replicas.
//!
//! A replica's page has all records, including tombstones, and says how far the replica scanned. The merged page ends
//! where the shortest scan ended. Beyond that point, a key that one replica returned may be deleted on a replica that
//! has not scanned that far.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::causality::BodyLengths;
use starling_types::{Key, Order};

/// Some of a replica's records, in the order that was asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedPage {
    /// All scanned records except husks, which count as absent.
    pub records: Vec<ListedRecord>,
    /// The bound at which the scan stopped. `None` at the end of the range.
    pub rest: Option<Bytes>,
}

/// One record of a [`ListedPage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedRecord {
    pub key: Key,
    /// The record's digest.
    pub digest: u64,
    /// The record, if it was asked for and is small enough.
    pub found: Option<FoundRecord>,
}

/// A record that a replica has returned, possibly without the bodies of its values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundRecord {
    /// In its stored form.
    pub record: Bytes,
    /// The lengths of the bodies, if they were left out.
    pub lengths: BodyLengths,
}

/// The merged records of several replicas for part of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergedPage {
    /// Each key with its record. `None` if the replicas differ or sent no record; the key then needs a separate read.
    pub keys: Vec<(Key, Option<FoundRecord>)>,
    /// The bound at which to resume. `None` at the end of the range.
    pub rest: Option<Bytes>,
}

/// Merges pages of the same range.
pub fn merge(pages: Vec<ListedPage>, order: Order) -> MergedPage {
    let replicas = pages.len();
    let rests = pages.iter().filter_map(|page| page.rest.clone());
    let rest = match order {
        Order::Ascending => rests.min(),
        Order::Descending => rests.max(),
    };
    let was_looked_at = |key: &Key| match (&rest, order) {
        (None, _) => true,
        (Some(rest), Order::Ascending) => key.as_bytes() < rest.as_ref(),
        (Some(rest), Order::Descending) => key.as_bytes() >= rest.as_ref(),
    };
    let mut by_key: BTreeMap<Key, Vec<(u64, Option<FoundRecord>)>> = BTreeMap::new();
    for ListedRecord { key, digest, found } in pages.into_iter().flat_map(|page| page.records) {
        if was_looked_at(&key) {
            by_key.entry(key).or_default().push((digest, found));
        }
    }
    let agreed = |records: Vec<(u64, Option<FoundRecord>)>| {
        let are_equal =
            records.len() == replicas && records.windows(2).all(|two| two[0].0 == two[1].0);
        records.into_iter().filter(|_| are_equal).find_map(|(_, found)| found)
    };
    let keys = by_key.into_iter().map(|(key, records)| (key, agreed(records)));
    let mut keys: Vec<_> = keys.collect();
    if order == Order::Descending {
        keys.reverse();
    }
    MergedPage { keys, rest }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};

    use super::*;
    use starling_types::KeyRange;

    /// The records of a replica: a digest by key. Each record's bytes are its digest.
    type Replica = BTreeMap<u8, u64>;

    fn key(byte: u8) -> Key {
        Key::new(vec![byte]).expect("a key")
    }

    fn found(digest: u64) -> FoundRecord {
        let record = digest.to_be_bytes().to_vec().into();
        FoundRecord { record, lengths: BodyLengths::default() }
    }

    /// The response of a replica that scans up to `most` records of a range.
    fn page(replica: &Replica, range: &KeyRange, order: Order, most: usize) -> ListedPage {
        let mut there: Vec<_> =
            replica.iter().filter(|(key, _)| range.contains(&[**key])).collect();
        if order == Order::Descending {
            there.reverse();
        }
        let looked_at = &there[..there.len().min(most)];
        let last = looked_at.last().filter(|_| there.len() > most);
        ListedPage {
            records: looked_at
                .iter()
                .map(|(byte, digest)| ListedRecord {
                    key: key(**byte),
                    digest: **digest,
                    found: Some(found(**digest)),
                })
                .collect(),
            rest: last.map(|(key, _)| order.behind(&[**key])),
        }
    }

    fn replicas() -> impl Strategy<Value = Vec<Replica>> {
        let replica = proptest::collection::btree_map(0..24_u8, 0..3_u64, 0..24);
        proptest::collection::vec(replica, 1..4)
    }

    proptest! {
        /// Paging returns every key once and in order, whatever each replica's scan limit.
        #[test]
        fn all_keys_come_once_and_in_order(
            replicas in replicas(), limits in proptest::collection::vec(1..9_usize, 3), up: bool,
        ) {
            let order = if up { Order::Ascending } else { Order::Descending };
            let mut range = KeyRange::all();
            let mut listed = Vec::new();
            loop {
                let pages = replicas.iter().zip(&limits);
                let pages = pages.map(|(replica, most)| page(replica, &range, order, *most));
                let merged = merge(pages.collect(), order);
                listed.extend(merged.keys);
                let Some(rest) = merged.rest else { break };
                range = range.left_from(rest, order);
            }
            let all: BTreeMap<u8, Vec<Option<u64>>> = (0..24).map(|byte| {
                (byte, replicas.iter().map(|replica| replica.get(&byte).copied()).collect())
            }).collect();
            let mut expected: Vec<(Key, Option<FoundRecord>)> = all.into_iter()
                .filter(|(_, digests)| digests.iter().any(Option::is_some))
                .map(|(byte, digests)| {
                    let are_equal = digests.iter().all(|digest| *digest == digests[0]);
                    (key(byte), digests[0].filter(|_| are_equal).map(found))
                })
                .collect();
            if !up {
                expected.reverse();
            }
            prop_assert_eq!(listed, expected);
        }

        #[test]
        fn the_remaining_range_starts_after_the_last_key(byte in any::<u8>(), other in any::<u8>()) {
            for (order, is_left) in [(Order::Ascending, other > byte), (Order::Descending, other < byte)] {
                let left = KeyRange::all().left_from(order.behind(&[byte]), order);
                prop_assert_eq!(left.contains(&[other]), is_left);
            }
        }
    }

    #[test]
    fn one_replicas_record_suffices_if_all_digests_match() {
        let bare = ListedRecord { key: key(1), digest: 5, found: None };
        let whole = ListedRecord { found: Some(found(5)), ..bare.clone() };
        let page = |record: &ListedRecord| ListedPage { records: vec![record.clone()], rest: None };
        let merged = |pages| merge(pages, Order::Ascending).keys.remove(0).1;
        assert_eq!(merged(vec![page(&bare), page(&whole)]), Some(found(5)));
        assert_eq!(merged(vec![page(&bare), page(&bare)]), None);
        assert_eq!(merged(vec![page(&whole), ListedPage::default()]), None);
    }
}
