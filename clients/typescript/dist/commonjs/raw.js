"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.request = request;
const errors_js_1 = require("./errors.js");
const scope_js_1 = require("./scope.js");
const json_js_1 = require("./values/json.js");
const READING = new Set(["GET", "HEAD"]);
const KEYS = /^\/v1\/kv(64)?\//;
const TAKES_TIMEOUT = /^\/v1\/(kv(64)?\/|keys\/|batch(\?|$))/;
function checkedHeaders(headers) {
    if (Symbol.iterator in headers || Object.values(headers).some((it) => it === undefined)) {
        throw new TypeError('headers is an object of texts, such as { "If-None-Match": "*" }');
    }
    return headers;
}
function withDefaults(named, defaults) {
    const known = new Set(Object.keys(named).map((name) => name.toLowerCase()));
    const missing = Object.entries(defaults).filter(([name]) => !known.has(name.toLowerCase()));
    return { ...Object.fromEntries(missing), ...named };
}
async function request(origin, method, path, options) {
    if (!path.startsWith("/")) {
        throw new TypeError(`a path begins with a slash, such as /v1/cluster, not ${JSON.stringify(path)}`);
    }
    const verb = method.toUpperCase();
    const isRead = READING.has(verb);
    const isJson = options.json !== undefined;
    const body = isJson ? (0, json_js_1.writeJson)(options.json) : options.body;
    if (isRead && body !== undefined)
        throw new TypeError(`${verb} has no body`);
    const task = (0, scope_js_1.begin)(origin, "request", `${verb} ${path}`, options);
    const id = origin.transport.world.id();
    const answer = await origin.transport.send({
        method: verb,
        path,
        parameters: TAKES_TIMEOUT.test(path) && !path.includes("timeout=") ? { timeout: true } : {},
        headers: withDefaults(checkedHeaders(options.headers ?? {}), {
            ...(isJson ? { "Content-Type": "application/json" } : {}),
            ...(KEYS.test(path) && !isRead ? { "Idempotency-Key": id } : {}),
        }),
        body,
        ...(isRead ? {} : { id }),
        isOnce: verb === "POST" && !KEYS.test(path),
    }, task);
    if (answer.fault)
        throw new errors_js_1.InvalidValue(`${path} can't be read: ${answer.fault}`, path, answer.body);
    const headers = new Headers();
    answer.headers.forEach((value, name) => {
        headers.append(name, value);
    });
    const hasBody = answer.body.length > 0;
    return new Response(hasBody ? answer.body : null, { status: answer.status, headers });
}
