//! HTTP servers that respond according to a behaviour's script.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use starling_client::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::sleep;

use crate::matching::Names;

/// How long a slow server takes for a byte.
const SLOW: Duration = Duration::from_millis(50);

/// The expected requests and their responses, shared by all servers.
#[derive(Default)]
pub(crate) struct Script {
    pub names: Mutex<Names>,
    scene: Mutex<Scene>,
}

#[derive(Default)]
struct Scene {
    exchanges: Vec<Value>,
    is_ordered: bool,
    mistakes: Vec<String>,
}

impl Script {
    pub(crate) fn begin(&self, exchanges: Vec<Value>, is_ordered: bool) {
        *self.scene.lock().unwrap() = Scene { exchanges, is_ordered, mistakes: Vec::new() };
    }

    /// Fails if the requests differed from the script.
    pub(crate) fn end(&self) -> Result<(), String> {
        let scene = std::mem::take(&mut *self.scene.lock().unwrap());
        if !scene.mistakes.is_empty() {
            return Err(scene.mistakes.join("\n"));
        }
        match scene.exchanges.first() {
            Some(missing) => Err(format!("this request did not come: {}", missing["request"])),
            None => Ok(()),
        }
    }

    fn answer(&self, node: usize, request: &Value) -> Value {
        let mut scene = self.scene.lock().unwrap();
        let mut names = self.names.lock().unwrap();
        let most = if scene.is_ordered { 1 } else { scene.exchanges.len() };
        let mut mistake = format!("unexpected at node {node}: {request}");
        for index in 0..most.min(scene.exchanges.len()) {
            let exchange = &scene.exchanges[index];
            let expected = json!({
                "node": exchange.get("node").unwrap_or(&json!(node)),
                "request": exchange.get("request").unwrap_or(&json!({})),
            });
            let actual = json!({"node": node, "request": request});
            match names.compare(&expected, &actual, "it") {
                Ok(()) => return scene.exchanges.remove(index)["answer"].take(),
                Err(differs) => mistake += &format!("; {differs}"),
            }
        }
        scene.mistakes.push(mistake);
        json!({"status": 418, "text": "unexpected"})
    }
}

/// Serves a connection until the client or the script closes it.
pub(crate) async fn serve(
    mut stream: impl Stream,
    node: usize,
    script: Arc<Script>,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    while let Some(request) = read(&mut stream, &mut buffer).await? {
        let answer = script.answer(node, &request);
        if let Some(seconds) = answer["after"].as_f64() {
            sleep(Duration::from_secs_f64(seconds)).await;
        }
        let fails = answer["fails"].as_str().unwrap_or_default();
        if fails == "silent" {
            stream.read_u8().await?;
        }
        if matches!(fails, "silent" | "cut") {
            return Ok(());
        }
        let (head, body) = encode(&answer);
        let whole = [head.as_bytes(), &body].concat();
        match fails {
            "half" => {
                stream.write_all(&whole[..whole.len() - body.len() / 2 - 1]).await?;
                return Ok(());
            }
            "slow" => {
                for byte in whole {
                    stream.write_u8(byte).await?;
                    sleep(SLOW).await;
                }
            }
            _ => stream.write_all(&whole).await?,
        }
    }
    Ok(())
}

/// Reads a request into the behaviours' JSON form. Returns `None` if the client has closed the connection.
async fn read(stream: &mut impl Stream, buffer: &mut Vec<u8>) -> io::Result<Option<Value>> {
    let end_of_head = loop {
        if let Some(at) = buffer.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        if stream.read_buf(buffer).await? == 0 {
            return Ok(None);
        }
    };
    let head = String::from_utf8(buffer.drain(..end_of_head).collect()).expect("text");
    let mut lines = head.lines();
    let mut words = lines.next().expect("a request line").split(' ');
    let method = words.next().expect("a method");
    let target = words.next().expect("a target");
    let headers: BTreeMap<String, String> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        .collect();
    let length = headers.get("content-length").map_or(0, |text| text.parse().expect("a number"));
    while buffer.len() < length {
        if stream.read_buf(buffer).await? == 0 {
            return Ok(None);
        }
    }
    let body: Vec<u8> = buffer.drain(..length).collect();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut request = json!({
        "method": method, "path": path, "query": parse_query(query), "headers": headers,
        "base64": STANDARD.encode(&body),
    });
    let kind = headers.get("content-type").map_or("", String::as_str);
    if kind.contains("json") {
        request["json"] = serde_json::from_slice(&body)?;
    } else if kind.starts_with("text/") {
        request["text"] = String::from_utf8_lossy(&body).into();
    }
    Ok(Some(request))
}

fn parse_query(query: &str) -> BTreeMap<String, String> {
    let decode = |text: &str| {
        let text = text.replace('+', " ");
        percent_decode_str(&text).decode_utf8_lossy().into_owned()
    };
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}

/// Encodes the headers and the body of a response.
fn encode(answer: &Value) -> (String, Vec<u8>) {
    let status = answer["status"].as_u64().expect("a status");
    let mut headers = BTreeMap::new();
    let body = if let Some(problem) = answer.get("problem") {
        headers.insert("content-type".to_owned(), "application/problem+json".to_owned());
        headers.insert("starling-error".into(), problem["code"].as_str().unwrap_or("").into());
        let mut whole = json!({"status": status, "title": "a problem", "detail": "as scripted"});
        let parts = problem.as_object().expect("an object").clone();
        whole.as_object_mut().expect("an object").extend(parts);
        whole.to_string().into_bytes()
    } else if let Some(value) = answer.get("json") {
        headers.insert("content-type".into(), "application/json".into());
        value.to_string().into_bytes()
    } else if let Some(text) = answer["text"].as_str() {
        headers.insert("content-type".into(), "text/plain; charset=utf-8".into());
        text.into()
    } else {
        headers.insert("content-type".into(), "application/octet-stream".into());
        STANDARD.decode(answer["base64"].as_str().unwrap_or("")).expect("base64")
    };
    if status != 204 {
        headers.insert("content-length".into(), body.len().to_string());
    }
    for (name, value) in answer["headers"].as_object().into_iter().flatten() {
        headers.insert(name.clone(), value.as_str().expect("text").into());
    }
    let lines: String =
        headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    (format!("HTTP/1.1 {status} As Written\r\n{lines}\r\n"), body)
}
