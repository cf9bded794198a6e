//! The description of the calls that read and write keys.

use serde_json::{Value, json};

use super::parts::{
    self, body, kv_read, kv_write, parameter, parameters, reply, schema, with_errors,
};
use super::{Paths, operation, reading};

pub(super) fn keys() -> Paths {
    let forms = [("kv", "Kv", "Key"), ("kv64", "Kv64", "Key64")];
    let paths =
        forms.map(|(path, id, key)| (format!("/v1/{path}/{{bucket}}/{{key}}"), key_path(id, key)));
    [&paths[..], &[("/v1/batch".into(), batch())]].concat()
}

fn batch() -> Value {
    let mut post = operation(
        "keys",
        "postBatch",
        "Read and write many keys. Each operation succeeds or fails by itself, unless the batch is atomic",
        parameters(&[
            "WriteConsistency",
            "WriteConsistencyHeader",
            "R",
            "RHeader",
            "W",
            "WHeader",
            "Timeout",
            "TimeoutHeader",
            "Sloppy",
            "SloppyHeader",
            "MaxStaleness",
            "MaxStalenessHeader",
            "Yield",
            "IdempotencyKey",
            "RequestId",
        ]),
        with_errors(
            reply("The result of each operation", "BatchResults"),
            &[400, 405, 408, 409, 412, 413, 415, 422, 429, 500, 503, 504, 507],
        ),
    );
    // Client generators don't support application/x-ndjson in requests.
    let description = "At most 1,000 operations and 16 MiB. As application/x-ndjson: one operation per line, and no list around them";
    post["requestBody"] = body(description, "application/json", schema("Batch"));
    json!({"post": post})
}

fn key_path(id: &str, key: &str) -> Value {
    let mut read = parameters(&[
        "Bucket",
        key,
        "Consistency",
        "ConsistencyHeader",
        "R",
        "RHeader",
        "Timeout",
        "TimeoutHeader",
        "Sloppy",
        "SloppyHeader",
        "MaxStaleness",
        "MaxStalenessHeader",
        "Session",
        "Version",
        "IfMatch",
        "IfNoneMatch",
        "IfModifiedSince",
        "Range",
        "IfRange",
        "RequestId",
    ]);
    let wait = "How long to wait for a value, up to 50s. With If-None-Match: for another ETag, or for the value to go";
    read.as_array_mut().expect("a list").push(super::changes::wait(wait));
    let mut path = reading(operation(
        "keys",
        &format!("get{id}"),
        "Read a key",
        read,
        with_errors(kv_read(), &[400, 404, 405, 406, 408, 409, 412, 416, 429, 500, 503, 504]),
    ));
    let write = write_parameters(key);
    path.insert("put".into(), put(id, write.clone()));
    path.insert("post".into(), edit(id, write.clone()));
    path.insert("patch".into(), patch(id, write.clone()));
    let mut delete = operation(
        "keys",
        &format!("delete{id}"),
        "Delete a value: write a tombstone",
        write,
        with_errors(kv_write(), &[400, 405, 408, 409, 412, 422, 429, 500, 503, 504, 507]),
    );
    if let Some(parameters) = delete["parameters"].as_array_mut() {
        parameters.push(parameter("Yield"));
    }
    path.insert("delete".into(), delete);
    path.into()
}

fn write_parameters(key: &str) -> Value {
    parameters(&[
        "Bucket",
        key,
        "WriteConsistency",
        "WriteConsistencyHeader",
        "W",
        "WHeader",
        "Timeout",
        "TimeoutHeader",
        "Sloppy",
        "SloppyHeader",
        "Context",
        "IfMatch",
        "IfNoneMatch",
        "IfUnmodifiedSince",
        "IdempotencyKey",
        "Sender",
        "Session",
        "RequestId",
    ])
}

fn put(id: &str, write: Value) -> Value {
    let mut put = operation(
        "keys",
        &format!("put{id}"),
        "Store a value",
        write,
        with_errors(kv_write(), &[400, 405, 408, 409, 412, 413, 422, 429, 500, 503, 504, 507]),
    );
    if let Some(parameters) = put["parameters"].as_array_mut() {
        let more = [
            "Ttl",
            "TtlHeader",
            "ContentEncoding",
            "ContentDigest",
            "ReprDigest",
            "ContentMd5",
            "Meta",
            "Yield",
        ];
        parameters.extend(more.map(parameter));
    }
    put["requestBody"] = body(
        "The value: any bytes, up to max_value_bytes. Its Content-Type is stored, whichever it is",
        "application/octet-stream",
        parts::bytes(),
    );
    // Without a body the value is empty.
    put["requestBody"]["required"] = json!(false);
    put
}

fn edit(id: &str, write: Value) -> Value {
    let mut done = reply("Written at the requested level", "Edited");
    done["200"]["headers"] = kv_write()["204"]["headers"].take();
    let mut edit = operation(
        "keys",
        &format!("edit{id}"),
        "Edit a JSON value in a document bucket or an exact bucket. ttl defaults to keep",
        write,
        with_errors(done, &[400, 405, 408, 409, 412, 413, 422, 429, 500, 503, 504, 507]),
    );
    if let Some(parameters) = edit["parameters"].as_array_mut() {
        parameters.extend(["Ttl", "TtlHeader", "Rewrite"].map(parameter));
    }
    edit["requestBody"] = body("The operations", "application/json", schema("Edit"));
    edit
}

fn patch(id: &str, write: Value) -> Value {
    let mut patch = operation(
        "keys",
        &format!("patch{id}"),
        "Set a new expiry, and keep the value",
        write,
        with_errors(kv_write(), &[400, 404, 405, 408, 409, 412, 413, 422, 429, 500, 503, 504, 507]),
    );
    if let Some(parameters) = patch["parameters"].as_array_mut() {
        parameters.extend(["NewTtl", "NewTtlHeader"].map(parameter));
    }
    patch
}
