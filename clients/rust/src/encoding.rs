//! Values that are stored with a `Content-Encoding`.

use std::borrow::Cow;
use std::io::Read as _;

use flate2::read::MultiGzDecoder;

use crate::{Entry, Error, Version};

/// A small value can unpack to gigabytes.
const MOST_UNPACKED_BYTES: usize = 64 << 20;
const GZIP_START: [u8; 2] = [0x1f, 0x8b];

fn encoding_of(version: &Version) -> Option<&str> {
    version.content_encoding.as_deref().filter(|name| !matches!(*name, "" | "identity"))
}

fn is_gzip(encoding: &str) -> bool {
    encoding.eq_ignore_ascii_case("gzip") || encoding.eq_ignore_ascii_case("x-gzip")
}

/// The bytes of a version, without its encoding.
pub(crate) fn unpacked(version: &Version) -> Result<Cow<'_, [u8]>, Error> {
    let stored = version.value.as_deref().unwrap_or_default();
    let Some(encoding) = encoding_of(version) else { return Ok(Cow::Borrowed(stored)) };
    let refuse = |why: &str| Err(Error::Invalid(format!("{why}: read it with Client::bytes")));
    if !is_gzip(encoding) {
        return refuse(&format!("it is compressed ({encoding})"));
    }
    let mut data = Vec::new();
    let limit = MOST_UNPACKED_BYTES as u64 + 1;
    match MultiGzDecoder::new(stored).take(limit).read_to_end(&mut data) {
        Ok(bytes) if bytes > MOST_UNPACKED_BYTES => refuse("it unpacks to more than 64 MiB"),
        Ok(_) => Ok(Cow::Owned(data)),
        Err(error) => refuse(&format!("it is not valid gzip ({error})")),
    }
}

/// The encoding of bytes that a program has made from the stored bytes of `entry`.
pub(crate) fn kept_encoding<V>(entry: &Entry<V>, data: &[u8]) -> Result<Option<String>, Error> {
    if let Some(same) = entry.live().find(|version| version.value.as_deref() == Some(data)) {
        return Ok(encoding_of(same).map(str::to_owned));
    }
    let encodings: Vec<&str> = entry.live().filter_map(encoding_of).collect();
    if let Some(other) = encodings.iter().find(|encoding| !is_gzip(encoding)) {
        return Err(Error::Invalid(format!(
            "{:?} is compressed ({other}), and the client can't tell whether the new bytes are too: \
             write them with put or Client::request",
            entry.key
        )));
    }
    Ok(encodings.first().filter(|_| data.starts_with(&GZIP_START)).map(|it| (*it).to_owned()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use http::{HeaderMap, StatusCode};

    use super::*;
    use crate::Answer;

    fn gzip(data: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(data).unwrap();
        encoder.finish().unwrap()
    }

    fn stored(encoding: &'static str, body: Vec<u8>) -> Entry {
        let mut headers = HeaderMap::new();
        headers.insert("content-encoding", encoding.try_into().unwrap());
        Entry::found("k".into(), &Answer { status: StatusCode::OK, headers, body: body.into() })
            .unwrap()
    }

    #[test]
    fn a_value_is_unpacked_only_up_to_the_limit() {
        let mebibytes = |count| stored("gzip", gzip(&vec![0; 1 << 20]).repeat(count));
        assert_eq!(unpacked(&mebibytes(64).seen.versions[0]).unwrap().len(), MOST_UNPACKED_BYTES);
        let error = unpacked(&mebibytes(65).seen.versions[0]).unwrap_err();
        assert!(error.to_string().contains("64 MiB"), "{error}");
    }

    #[test]
    fn new_bytes_keep_the_encoding_only_if_they_have_it() {
        let packed = stored("gzip", gzip(b"old"));
        assert_eq!(kept_encoding(&packed, &gzip(b"new")).unwrap().as_deref(), Some("gzip"));
        assert_eq!(kept_encoding(&packed, b"new").unwrap(), None);
        assert_eq!(kept_encoding(&stored("identity", gzip(b"old")), &gzip(b"new")).unwrap(), None);
        let brotli = stored("br", b"old".into());
        assert_eq!(kept_encoding(&brotli, b"old").unwrap().as_deref(), Some("br"));
        assert!(kept_encoding(&brotli, b"new").is_err());
    }
}
