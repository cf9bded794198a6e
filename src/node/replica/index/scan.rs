//! Reads the rows of an index for a coordinator.

use bytes::Bytes;

use super::FORMAT;
use crate::replica::Replica;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{IndexAnswer, IndexRange, Refusal, VnodeSet};
use starling_protocol::cluster::StateStamp;
use starling_protocol::index::{RowPage, key_at};
use starling_storage::schema::IndexRows;
use starling_storage::{KeyRange, Page, ReadError, ScanLimit, Space, frame};
use starling_types::{Bucket, Order, ReplicationFactor};

/// The limit on the rows that one call scans.
const LOOKED_AT: ScanLimit = ScanLimit { entries: 16_384, bytes: 2 << 20 };

/// A row is skipped only once its value has been expired for this long, in ms. The margin allows for a coordinator
/// whose clock is behind this node's.
const EXPIRY_MARGIN_MS: u64 = 60_000;

impl Replica {
    /// Reads up to `limit` index positions from the start of a range, for a read that counts towards a quorum.
    pub(crate) async fn index_rows(
        &self,
        at: &StateStamp,
        bucket: &Bucket,
        range: &IndexRange,
        limit: usize,
    ) -> Result<IndexAnswer, Refusal> {
        let layout = self.layout.serving_at(at)?;
        if self.uncompared.is_any() {
            let mut vnodes = layout.own_vnodes();
            vnodes.retain(|vnode| vnode.table == layout.state.factor_of(bucket));
            self.wait_if_uncompared(&layout, &vnodes).await;
        }
        let has = |bug| self.runtime.instruments.has(bug);
        let findings = self.vnodes.findings();
        let emptied = self.indexes.state.lock().emptied;
        let is_built =
            || self.indexes.next_record(range.id).is_none() || has(PlantedBug::UnbuiltCounts);
        if !is_built() {
            return Ok(IndexAnswer::Building);
        }
        let mut uncounted = self.vnodes.incomplete();
        let quarantined =
            self.quarantine.places().into_iter().filter(|it| it.path.bucket == *bucket);
        uncounted
            .extend(quarantined.map(|it| it.vnode).filter(|_| !has(PlantedBug::QuarantineCounts)));
        uncounted.sort_unstable();
        uncounted.dedup();
        let page = self.first_rows(range, limit).await;
        self.refuse_if_found_since(findings)?;
        // Vnodes may have been dropped meanwhile.
        self.layout.refuse_stale(at)?;
        if !is_built() || self.indexes.state.lock().emptied != emptied {
            return Ok(IndexAnswer::Building);
        }
        Ok(IndexAnswer::Rows(page?, VnodeSet::new(uncounted)))
    }

    /// Reads the first rows of a range in a single scan. A second scan that continued the first could miss a key whose
    /// term has meanwhile moved into the part already scanned. If too many rows have expired, the scan restarts with a
    /// higher limit.
    async fn first_rows(&self, range: &IndexRange, limit: usize) -> Result<RowPage, Refusal> {
        let expired_ms = self.runtime.shared_ms().saturating_sub(EXPIRY_MARGIN_MS);
        let rows = IndexRows(range.id).rows(&range.positions);
        let limit = limit.clamp(1, LOOKED_AT.entries);
        let mut entries = limit + ReplicationFactor::all().count();
        loop {
            let most = ScanLimit { entries: entries.min(LOOKED_AT.entries), ..LOOKED_AT };
            let scanned = self.scan_index(rows.clone(), range.order, most).await;
            let scanned = scanned.map_err(|_| Refusal::StoreFailed)?;
            let Some(page) = parse_page(&scanned, range, expired_ms, limit) else {
                self.indexes.note_damage();
                return Err(Refusal::StoreFailed);
            };
            if page.last.is_none()
                || (page.positions.len() == limit
                    && page.last.iter().all(|last| range.has_key_at(last)))
                || scanned.entries.len() < entries
            {
                return Ok(page);
            }
            entries *= 16;
        }
    }

    pub(super) async fn scan_index(
        &self,
        rows: KeyRange,
        order: Order,
        limit: ScanLimit,
    ) -> Result<Page, ReadError> {
        let page = self.disk.store.walk(Space::Index, vec![rows], order, limit).await;
        if matches!(page, Err(ReadError::Corrupt { .. })) {
            self.indexes.note_damage();
        }
        page
    }
}

/// `None` if a row is damaged.
fn parse_page(
    scanned: &Page,
    range: &IndexRange,
    expired_ms: u64,
    limit: usize,
) -> Option<RowPage> {
    let position_of =
        |row: &Bytes| IndexRows::parse(row).map(|it| it.0).filter(|it| key_at(it).is_some());
    let parse = |(row, value): &(Bytes, Bytes)| {
        let expires_ms: u64 = frame::decode(value, FORMAT).ok()?;
        let position = position_of(row)?;
        let counts = (expires_ms == 0 || expires_ms > expired_ms) && range.has_key_at(&position);
        Some((position, counts))
    };
    let rows = scanned.entries.iter().map(parse).collect::<Option<_>>()?;
    let next = match &scanned.next {
        Some(row) => Some(position_of(row)?),
        None => None,
    };
    Some(RowPage::of_scan(rows, next.as_ref(), limit))
}
