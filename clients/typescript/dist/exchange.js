// One request to one node: an answer, or the reason why there is none.
import { Unsent } from "./deno.js";
import { invalidAs, readToLimit, TOO_LARGE } from "./packing.js";
import { Cancelled, TimeUp, within } from "./world.js";
/** Sends a request, and reads the answer to its end. Throws `Cancelled`. */
export async function exchange(world, url, init, limit) {
    const send = world.direct?.() ?? throughFetch(world);
    let abort = () => { };
    const run = () => send(url, init, (own) => {
        abort = own;
    });
    try {
        const answer = await within(world, limit.ms, limit.signal, run, () => abort());
        return { kind: "answer", answer };
    }
    catch (error) {
        if (error instanceof TimeUp) {
            const reason = `no answer within ${Math.round(limit.ms)} ms`;
            return { kind: "silence", reason, mayHaveArrived: true, isUntrusted: false };
        }
        if (limit.signal?.aborted)
            throw new Cancelled();
        const reason = reasonOf(error) + hint(world, url);
        const isUntrusted = causes(error).some(({ code }) => UNTRUSTED.test(code));
        return { kind: "silence", reason, mayHaveArrived: mayHaveArrived(error), isUntrusted };
    }
}
function throughFetch(world) {
    return async (url, init, onAbort) => {
        const controller = new AbortController();
        onAbort(() => controller.abort());
        // Some frameworks cache responses by default.
        const response = await world.fetch(url, {
            ...init,
            signal: controller.signal,
            redirect: "manual",
            cache: "no-store",
        });
        return answerOf(response);
    };
}
/** Reads a response to its end. A damaged or large value is no failure of its node. */
async function answerOf(response) {
    const { status, headers } = response;
    const faulty = (fault) => ({ status, headers, body: new Uint8Array(), fault });
    try {
        const body = mayBeUnpacked(response) && response.body
            ? await readToLimit(response.body)
            : new Uint8Array(await response.arrayBuffer());
        return body ? { status, headers, body } : faulty(TOO_LARGE);
    }
    catch (error) {
        // Only Node.js tells a damaged value from a broken connection.
        if (!causes(error).some(({ code }) => NOT_UNPACKED.test(code)))
            throw error;
        return faulty(invalidAs(headers.get("Content-Encoding") ?? "", reasonOf(error)));
    }
}
/** Plain values may exceed the limit. Deno removes the encoding and the length of a value that it unpacks. */
function mayBeUnpacked({ status, headers }) {
    const encoding = headers.get("Content-Encoding");
    if (encoding !== null)
        return encoding !== "identity";
    const isValue = (status === 200 || status === 206) && headers.get("ETag") !== null;
    return isValue && headers.get("Content-Length") === null;
}
/** The errors of zlib, Brotli and Zstandard. */
const NOT_UNPACKED = /^(Z_|ERR__ERROR_|ZSTD_error_)/;
/** Errors while connecting, after which the request was certainly not sent. */
const UNCONNECTED = /^(ECONNREFUSED|ENOTFOUND|EAI_|EHOST|ENET|EADDRNOTAVAIL|UND_ERR_CONNECT_)/;
const NO_HANDSHAKE = /CERT|^(ERR_TLS|ERR_SSL|SELF_SIGNED|UNABLE_TO)/;
/** The node's certificate is rejected. Codes with `ERR_SSL` are about the client's certificate. */
const UNTRUSTED = /^(?!ERR_SSL).*CERT|^UNABLE_TO_VERIFY/;
/** Node.js and Deno report the cause of a failure. Browsers don't, so there the request may always have arrived. */
function mayHaveArrived(error) {
    return !(error instanceof Unsent || causes(error).some(isWhileConnecting));
}
/** An open connection can also lose its route, or receive a damaged TLS record. */
function isWhileConnecting({ code, syscall }) {
    if (syscall === "read" || syscall === "write" || code.includes("BAD_RECORD_MAC"))
        return false;
    return UNCONNECTED.test(code) || NO_HANDSHAKE.test(code);
}
function reasonOf(error) {
    const last = causes(error)
        .filter(({ message, code }) => message || code)
        .at(-1);
    return last?.message || last?.code || String(error);
}
/** Browsers report only a generic failure, even if CORS has blocked the response. */
function hint({ browser }, url) {
    const origin = browser?.origin;
    if (origin === undefined || new URL(url).origin === origin)
        return "";
    return ` (is the node up, and does its setting cors.origins name ${origin}?)`;
}
function causes(error) {
    const found = [];
    for (let at = error; typeof at === "object" && at !== null; at = at.cause) {
        const { message, code, syscall } = at;
        found.push({
            message: String(message ?? ""),
            code: typeof code === "string" ? code : "",
            syscall,
        });
    }
    return found;
}
