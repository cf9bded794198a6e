//! Builds raw HTTP requests in a reused buffer.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::SocketAddr;

use base64::Engine as _;
use rand::rngs::StdRng;

use super::access::Access;
use super::values::Values;
use super::workload::{BATCH_KEYS, PAGE_KEYS};
use starling_types::Bucket;
use starling_types::text::BASE64;

/// The prefix of all keys. If the bucket's `group_by` is [`SEPARATOR`], they form one key group.
pub const GROUP: &str = "key-";

/// Ends the prefix that names a key group.
pub const SEPARATOR: &str = "-";

/// The settings that all requests of a run share.
#[derive(Clone, Debug)]
pub struct Target {
    /// The bucket of all keys.
    pub bucket: Bucket,
    /// The query string of reads, without the `?`. Empty for the nodes' defaults.
    pub read_query: String,
    /// The query string of writes, in the same form.
    pub write_query: String,
    pub access: Access,
}

impl Target {
    /// Targets a bucket with the nodes' default consistency levels.
    pub fn with_defaults(bucket: Bucket) -> Self {
        let read_query = String::new();
        let write_query = String::new();
        Self { bucket, read_query, write_query, access: Access::default() }
    }
}

/// Builds the requests of one connection.
#[derive(Debug)]
pub struct Requests {
    /// The URL path, up to the key's number.
    path: String,
    read_end: String,
    write_end: String,
    /// The JSON of a write in a batch, up to the key's number.
    put: String,
    /// The JSON of a read in a batch, up to the key's number.
    get: String,
    /// A list request, up to the number of its first key.
    page: String,
    /// The rest of a list request, after the key's number.
    page_end: String,
    bytes: Vec<u8>,
    body: String,
    value: Vec<u8>,
}

impl Requests {
    pub fn new(target: &Target, node: SocketAddr) -> Self {
        let proof = target.access.authorization.as_ref();
        let proof = proof.map_or_else(String::new, |proof| format!("Authorization: {proof}\r\n"));
        let end = |query: &str| {
            let mark = if query.is_empty() { "" } else { "?" };
            format!("{mark}{query} HTTP/1.1\r\nHost: {node}\r\n{proof}")
        };
        Self {
            path: format!(" /v1/kv/{}/{GROUP}", target.bucket),
            read_end: end(&target.read_query),
            write_end: end(&target.write_query),
            put: operation("PUT", target),
            get: operation("GET", target),
            page: format!(
                "GET /v1/keys/{}?limit={PAGE_KEYS}&prefix={GROUP}&start={GROUP}",
                target.bucket
            ),
            page_end: {
                let mark = if target.read_query.is_empty() { "" } else { "&" };
                end("").replacen(' ', &format!("{mark}{} ", target.read_query), 1)
            },
            bytes: Vec::new(),
            body: String::new(),
            value: Vec::new(),
        }
    }

    /// Reads a key.
    pub fn read(&mut self, key: u64) -> &[u8] {
        begin(&mut self.bytes, "GET", &self.path, key, &self.read_end);
        self.bytes.extend_from_slice(b"\r\n");
        &self.bytes
    }

    /// Writes a new value. With a context token, it replaces the versions that the token covers.
    pub fn write(
        &mut self,
        key: u64,
        values: &Values,
        rng: &mut StdRng,
        context: Option<&[u8]>,
    ) -> &[u8] {
        let size = values.choose_size(rng);
        begin(&mut self.bytes, "PUT", &self.path, key, &self.write_end);
        if let Some(context) = context {
            self.bytes.extend_from_slice(b"Starling-Context: ");
            self.bytes.extend_from_slice(context);
            self.bytes.extend_from_slice(b"\r\n");
        }
        write!(self.bytes, "Content-Length: {size}\r\n\r\n").expect("in-memory write");
        values.write(key, size, rng, &mut self.bytes);
        &self.bytes
    }

    /// Adds 1 to the field `n` of a key.
    pub fn increment(&mut self, key: u64) -> &[u8] {
        const EDIT: &str = r#"{"increment":{"/n":1}}"#;
        begin(&mut self.bytes, "POST", &self.path, key, &self.write_end);
        write!(self.bytes, "Content-Length: {}\r\n\r\n{EDIT}", EDIT.len())
            .expect("in-memory write");
        &self.bytes
    }

    /// Writes a batch of consecutive keys, starting at `first`.
    pub fn write_batch(&mut self, first: u64, values: &Values, rng: &mut StdRng) -> &[u8] {
        self.body.clear();
        for key in first..first + BATCH_KEYS {
            self.value.clear();
            values.write(key, values.choose_size(rng), rng, &mut self.value);
            self.body.push_str(&self.put);
            write!(self.body, "{key:08}\",\"value\":\"").expect("in-memory write");
            BASE64.encode_string(&self.value, &mut self.body);
            self.body.push_str("\"}\n");
        }
        self.post_batch(true)
    }

    /// Reads a batch of consecutive keys, starting at `first`.
    pub fn read_batch(&mut self, first: u64) -> &[u8] {
        self.body.clear();
        for key in first..first + BATCH_KEYS {
            self.body.push_str(&self.get);
            writeln!(self.body, "{key:08}\"}}").expect("in-memory write");
        }
        self.post_batch(false)
    }

    /// Lists keys, starting at `first`.
    pub fn list(&mut self, first: u64) -> &[u8] {
        self.bytes.clear();
        let path = &self.page;
        let end = &self.page_end;
        write!(self.bytes, "{path}{first:08}{end}\r\n").expect("in-memory write");
        &self.bytes
    }

    fn post_batch(&mut self, writes: bool) -> &[u8] {
        self.bytes.clear();
        let end = if writes { &self.write_end } else { &self.read_end };
        let length = self.body.len();
        let head = format!(
            "POST /v1/batch{end}Content-Type: application/x-ndjson\r\nContent-Length: {length}\r\n\r\n"
        );
        self.bytes.extend_from_slice(head.as_bytes());
        self.bytes.extend_from_slice(self.body.as_bytes());
        &self.bytes
    }
}

/// The JSON of a batch operation, up to the key's number.
fn operation(method: &str, target: &Target) -> String {
    format!("{{\"method\":\"{method}\",\"bucket\":\"{}\",\"key\":\"{GROUP}", target.bucket)
}

fn begin(bytes: &mut Vec<u8>, method: &str, path: &str, key: u64, end: &str) {
    bytes.clear();
    bytes.extend_from_slice(method.as_bytes());
    bytes.extend_from_slice(path.as_bytes());
    write!(bytes, "{key:08}").expect("in-memory write");
    bytes.extend_from_slice(end.as_bytes());
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::{Requests, Target};
    use crate::values::{ValueSizes, Values};
    use starling_types::Bucket;

    #[test]
    fn requests_have_the_format_of_the_api() {
        let bucket = Bucket::new("bench").expect("a bucket");
        let target = Target { read_query: "r=1".into(), ..Target::with_defaults(bucket) };
        let mut requests = Requests::new(&target, ([127, 0, 0, 1], 7_070).into());
        let read = String::from_utf8_lossy(requests.read(7)).into_owned();
        let expected = "GET /v1/kv/bench/key-00000007?r=1 HTTP/1.1\r\nHost: 127.0.0.1:7070\r\n\r\n";
        assert_eq!(read, expected);
        let values = Values::new(ValueSizes::fixed(3));
        let mut rng = StdRng::seed_from_u64(1);
        let write = requests.write(9, &values, &mut rng, Some(b"token"));
        let expected = b"PUT /v1/kv/bench/key-00000009 HTTP/1.1\r\nHost: 127.0.0.1:7070\r\n\
            Starling-Context: token\r\nContent-Length: 3\r\n\r\n\x09\0\0";
        assert_eq!(write, expected);
        let list = String::from_utf8_lossy(requests.list(7)).into_owned();
        let expected = "GET /v1/keys/bench?limit=1000&prefix=key-&start=key-00000007&r=1 HTTP/1.1\r\n\
            Host: 127.0.0.1:7070\r\n\r\n";
        assert_eq!(list, expected);
        let batch = String::from_utf8_lossy(requests.read_batch(9)).into_owned();
        assert!(batch.starts_with("POST /v1/batch?r=1 HTTP/1.1\r\n"), "{batch}");
        assert!(
            batch.ends_with("{\"method\":\"GET\",\"bucket\":\"bench\",\"key\":\"key-00000108\"}\n")
        );
        let batch =
            String::from_utf8_lossy(requests.write_batch(9, &values, &mut rng)).into_owned();
        let (head, body) = batch.split_once("\r\n\r\n").expect("a head and a body");
        assert!(head.starts_with("POST /v1/batch HTTP/1.1\r\nHost: 127.0.0.1:7070\r\n"), "{head}");
        assert!(head.ends_with(&format!("Content-Length: {}", body.len())), "{head}");
        let last = r#"{"method":"PUT","bucket":"bench","key":"key-00000108","value":"bAAA"}"#;
        assert_eq!((body.lines().count(), body.lines().last()), (100, Some(last)));
    }
}
