"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.exchange = exchange;
const deno_js_1 = require("./deno.js");
const packing_js_1 = require("./packing.js");
const world_js_1 = require("./world.js");
async function exchange(world, url, init, limit) {
    const send = world.direct?.() ?? throughFetch(world);
    let abort = () => { };
    const run = () => send(url, init, (own) => {
        abort = own;
    });
    try {
        const answer = await (0, world_js_1.within)(world, limit.ms, limit.signal, run, () => abort());
        return { kind: "answer", answer };
    }
    catch (error) {
        if (error instanceof world_js_1.TimeUp) {
            const reason = `no answer within ${Math.round(limit.ms)} ms`;
            return { kind: "silence", reason, mayHaveArrived: true, isUntrusted: false };
        }
        if (limit.signal?.aborted)
            throw new world_js_1.Cancelled();
        const reason = reasonOf(error) + hint(world, url);
        const isUntrusted = causes(error).some(({ code }) => UNTRUSTED.test(code));
        return { kind: "silence", reason, mayHaveArrived: mayHaveArrived(error), isUntrusted };
    }
}
function throughFetch(world) {
    return async (url, init, onAbort) => {
        const controller = new AbortController();
        onAbort(() => controller.abort());
        const response = await world.fetch(url, {
            ...init,
            signal: controller.signal,
            redirect: "manual",
            cache: "no-store",
        });
        return answerOf(response);
    };
}
async function answerOf(response) {
    const { status, headers } = response;
    const faulty = (fault) => ({ status, headers, body: new Uint8Array(), fault });
    try {
        const body = mayBeUnpacked(response) && response.body
            ? await (0, packing_js_1.readToLimit)(response.body)
            : new Uint8Array(await response.arrayBuffer());
        return body ? { status, headers, body } : faulty(packing_js_1.TOO_LARGE);
    }
    catch (error) {
        if (!causes(error).some(({ code }) => NOT_UNPACKED.test(code)))
            throw error;
        return faulty((0, packing_js_1.invalidAs)(headers.get("Content-Encoding") ?? "", reasonOf(error)));
    }
}
function mayBeUnpacked({ status, headers }) {
    const encoding = headers.get("Content-Encoding");
    if (encoding !== null)
        return encoding !== "identity";
    const isValue = (status === 200 || status === 206) && headers.get("ETag") !== null;
    return isValue && headers.get("Content-Length") === null;
}
const NOT_UNPACKED = /^(Z_|ERR__ERROR_|ZSTD_error_)/;
const UNCONNECTED = /^(ECONNREFUSED|ENOTFOUND|EAI_|EHOST|ENET|EADDRNOTAVAIL|UND_ERR_CONNECT_)/;
const NO_HANDSHAKE = /CERT|^(ERR_TLS|ERR_SSL|SELF_SIGNED|UNABLE_TO)/;
const UNTRUSTED = /^(?!ERR_SSL).*CERT|^UNABLE_TO_VERIFY/;
function mayHaveArrived(error) {
    return !(error instanceof deno_js_1.Unsent || causes(error).some(isWhileConnecting));
}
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
