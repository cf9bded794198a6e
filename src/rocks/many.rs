//! Multi-key reads, which share one trip to the disk.

use bytes::Bytes;

use starling_storage::{BoxFuture, Cached, Space, Store, bytes_of};

use super::RocksStore;
use super::readers::ValueRead;

impl RocksStore {
    /// See [`Store::get_first`].
    pub(super) fn find_first(
        &self,
        space: Space,
        keys: &[Bytes],
        enough: usize,
    ) -> BoxFuture<'_, Vec<ValueRead>> {
        let mut found: Vec<ValueRead> = Vec::with_capacity(keys.len());
        let (mut missed, mut bytes) = (Vec::new(), 0);
        for key in keys {
            found.push(match self.get_cached(space, key) {
                Ok(Cached::Hit(value)) => Ok(value),
                Ok(Cached::Miss) => {
                    missed.push((found.len(), key.clone()));
                    Ok(None)
                }
                Err(error) => Err(error),
            });
            bytes += found.last().map_or(0, bytes_of);
            if bytes >= enough {
                break;
            }
        }
        let places: Vec<usize> = missed.iter().map(|(place, _)| *place).collect();
        if places.is_empty() {
            return Box::pin(std::future::ready(found));
        }
        let reading = self.inner.read_values(space, &keys[places[0]], move |inner, database| {
            let mut read = Vec::with_capacity(missed.len());
            for (_, key) in missed {
                let value = inner.read_one(database, space, &key);
                bytes += bytes_of(&value);
                read.push(value);
                if bytes >= enough {
                    break;
                }
            }
            Ok(read)
        });
        Box::pin(async move {
            let read = reading.await.unwrap_or_else(|error| vec![Err(error)]);
            // The result ends at the first key that was not read.
            let end = places.get(read.len()).copied().unwrap_or(found.len());
            for (place, value) in places.into_iter().zip(read) {
                found[place] = value;
            }
            found.truncate(end);
            found
        })
    }

    /// See [`Store::warm`].
    pub(super) fn load(&self, space: Space, mut keys: Vec<Bytes>) -> BoxFuture<'_, ()> {
        // No cache would keep a large value.
        let are_large = self.inner.large_reads(space).is_some_and(|reads| reads.are_likely());
        keys.retain(|key| !are_large && matches!(self.get_cached(space, key), Ok(Cached::Miss)));
        if keys.is_empty() {
            return Box::pin(std::future::ready(()));
        }
        let warmed = self.inner.read_values(space, &keys[0].clone(), move |inner, database| {
            // Read in disk order.
            keys.sort_unstable();
            for key in &keys {
                let _lap = inner.time_read();
                let bytes = inner.read_stored(database, space, key)?.map_or(0, |it| it.len());
                inner.large_reads(space).inspect(|reads| reads.note_written(bytes));
            }
            Ok(())
        });
        // Errors are dropped: a later read of the key reports them.
        Box::pin(async { warmed.await.unwrap_or_default() })
    }
}
