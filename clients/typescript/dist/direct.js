// Sends requests with the module `http` of Node.js, which takes a fraction of the processor time of its `fetch`. This
// file imports no module of Node.js and none of its types, so that bundlers for browsers accept it.
import { hasDefaultDispatcher, isFetchBuiltIn } from "./dispatcher.js";
import { invalidAs, joined, MOST_UNPACKED_BYTES, TOO_LARGE } from "./packing.js";
/** Nodes close idle connections after 75 s. The client stops using them earlier, to avoid a race. */
const AGENT = { keepAlive: true, timeout: 60_000, maxFreeSockets: 32 };
const utf8 = new TextEncoder();
/** Returns a function that gives the direct way while the program has left `fetch` as Node.js made it. */
export function directWay() {
    const direct = throughHttp();
    let globals;
    return () => {
        if (!isFetchBuiltIn())
            return undefined;
        // Jest runs programs in a context with another global object than the one that `fetch` reads.
        globals ??= load("node:vm").runInThisContext("globalThis");
        return hasDefaultDispatcher(globals) ? direct : undefined;
    };
}
function load(name) {
    const { process } = globalThis;
    return process.getBuiltinModule(name);
}
function throughHttp() {
    const schemes = new Map();
    const schemeOf = (protocol) => {
        const http = load(`node:${protocol.slice(0, -1)}`);
        const scheme = { http, agent: new http.Agent(AGENT) };
        schemes.set(protocol, scheme);
        return scheme;
    };
    return (url, outgoing, onAbort) => new Promise((resolve, reject) => {
        const { protocol, hostname, port, pathname, search } = new URL(url);
        const { http, agent } = schemes.get(protocol) ?? schemeOf(protocol);
        const { headers, body } = encoded(outgoing);
        const host = hostname.startsWith("[") ? hostname.slice(1, -1) : hostname;
        const { method } = outgoing;
        const request = http.request({ host, port, path: pathname + search, method, headers, agent });
        onAbort(() => request.destroy());
        request.on("error", reject);
        request.on("response", (response) => {
            const parts = [];
            response.on("error", reject);
            response.on("data", (part) => parts.push(part));
            response.on("end", () => {
                const status = response.statusCode;
                const answer = { status, headers: new IncomingHeaders(response), body: joined(parts) };
                const codings = answer.body.length > 0 && answer.headers.get("content-encoding");
                resolve(codings ? decoded(load("node:zlib"), answer, codings) : answer);
            });
        });
        request.end(body);
    });
}
/** Node.js would encode the headers like a body of text, and would not always send the length. */
function encoded({ headers, body }) {
    if (body === undefined)
        return { headers };
    const isText = typeof body === "string";
    const bytes = isText ? utf8.encode(body) : body;
    const usual = isText ? { "Content-Type": "text/plain;charset=UTF-8" } : {};
    return { headers: { ...usual, ...headers, "Content-Length": bytes.length }, body: bytes };
}
class IncomingHeaders {
    all;
    constructor({ headers }) {
        this.all = headers;
    }
    get(name) {
        return this.all[name.toLowerCase()]?.toString() ?? null;
    }
    forEach(take) {
        for (const name of Object.keys(this.all))
            take(String(this.all[name]), name);
    }
}
/** Unpacks a body as `fetch` does: with all of its codings, or with none if one is unknown. */
async function decoded(zlib, answer, codings) {
    let body = answer.body;
    for (const coding of codings.toLowerCase().split(",").reverse()) {
        const unpack = zlib[functionOf(coding.trim(), body)];
        if (!unpack)
            return answer;
        try {
            body = await unpackToLimit(unpack, body);
        }
        catch (error) {
            // A damaged or large value is no failure of its node.
            const isLarge = error.code === "ERR_BUFFER_TOO_LARGE";
            return { ...answer, fault: isLarge ? TOO_LARGE : invalidAs(codings, error) };
        }
    }
    return { ...answer, body: joined([body]) };
}
function unpackToLimit(unpack, packed) {
    const limit = { maxOutputLength: MOST_UNPACKED_BYTES };
    return new Promise((resolve, reject) => {
        unpack(packed, limit, (error, plain) => (error ? reject(error) : resolve(plain)));
    });
}
function functionOf(coding, [first = 0]) {
    if (coding === "gzip" || coding === "x-gzip")
        return "gunzip";
    // Some programs leave out the header of zlib.
    if (coding === "deflate")
        return (first & 0x0f) === 8 ? "inflate" : "inflateRaw";
    if (coding === "br")
        return "brotliDecompress";
    return coding === "zstd" ? "zstdDecompress" : "";
}
