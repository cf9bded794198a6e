"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Transport = void 0;
const answer_js_1 = require("./core/answer.js");
const connections_js_1 = require("./core/connections.js");
const nodes_js_1 = require("./core/nodes.js");
const tries_js_1 = require("./core/tries.js");
const turns_js_1 = require("./core/turns.js");
const errors_js_1 = require("./errors.js");
const exchange_js_1 = require("./exchange.js");
const keys_js_1 = require("./keys.js");
const seen_js_1 = require("./seen.js");
const tabs_js_1 = require("./tabs.js");
const world_js_1 = require("./world.js");
const PROBE_MS = 250;
const TOLD_SHARE = 0.9;
const MOST_TOLD_MS = 60_000;
const IMPATIENT_TRIES = 2;
const EARLY_MS = 2;
const REUSE_MS = 1;
const BUSY_MS = 1_000;
const TABS_MS = 250;
const LONGEST_TURN_MS = 250;
const MOST_HINTS = 100;
const KEY_PATH = /^\/v1\/kv(?:64)?\/([^/]+)\//;
const STORED_REFUSALS = new Set(["precondition-failed", "not-found", answer_js_1.NOT_UNIQUE]);
class Transport {
    urls;
    headers;
    log;
    world;
    nodes;
    calls;
    waits;
    shared;
    turns = new turns_js_1.Turns();
    loggedHints = new Set();
    freeSenders = [];
    constructor(urls, headers, log, world) {
        this.urls = urls;
        this.headers = headers;
        this.log = log;
        this.world = world;
        const nodes = urls.map((url) => new nodes_js_1.Node(url, log));
        this.nodes = new nodes_js_1.Nodes(nodes);
        this.calls = connections_js_1.Connections.forCalls(nodes, world.browser !== undefined);
        this.waits = connections_js_1.Connections.forWaits(nodes, world.browser !== undefined);
        this.shared = world.browser?.locks && new tabs_js_1.SharedConnections(world, world.browser.locks);
    }
    async send(request, task) {
        const call = {
            request,
            task,
            tries: new tries_js_1.Tries(this.nodes.inTurn(this.world.now()), task, request.id),
            connections: request.waitsUntil === undefined ? this.calls : this.waits,
            sent: 0,
        };
        try {
            for (;;) {
                const step = call.tries.next(this.world.now(), this.world.random());
                if (step.kind === "fail")
                    throw step.error;
                if (step.kind === "wait")
                    await (0, world_js_1.sleep)(this.world, step.ms, task.signal);
                else {
                    const answer = await this.askOneOf(step.nodes, call);
                    if (answer)
                        return await this.finish(answer, call);
                }
            }
        }
        catch (error) {
            throw error instanceof world_js_1.Cancelled ? task.cancelled(request.id) : error;
        }
    }
    async turn(key, task) {
        let leave = () => { };
        let stopTimer = () => { };
        const turn = () => new Promise((resolve) => {
            leave = this.turns.enter(key, resolve);
        });
        try {
            await (0, world_js_1.within)(this.world, task.remainingMs(this.world.now()) / 2, task.signal, turn);
            stopTimer = this.world.schedule(leave, LONGEST_TURN_MS);
        }
        catch (error) {
            leave();
            if (!(error instanceof world_js_1.TimeUp)) {
                throw error instanceof world_js_1.Cancelled ? task.cancelled(undefined) : error;
            }
        }
        return () => {
            stopTimer();
            leave();
        };
    }
    logHint({ hint }) {
        const logged = this.loggedHints;
        if (typeof hint !== "string" || logged.has(hint) || logged.size === MOST_HINTS)
            return;
        logged.add(hint);
        this.log.warn?.(`starling: ${hint}`);
    }
    async pause(ms, task) {
        try {
            await (0, world_js_1.sleep)(this.world, ms, task.signal);
        }
        catch {
            throw task.cancelled(undefined);
        }
    }
    async askOneOf(nodes, call) {
        const node = call.connections.take(nodes) ?? (await this.connect(nodes, call));
        if (!node)
            return undefined;
        const calls = call.connections === this.calls ? 1 : 0;
        let giveBack;
        node.openCalls += calls;
        try {
            if (this.shared) {
                giveBack = await this.shareWithTabs(this.shared, node, nodes.length - 1, call);
                if (!giveBack)
                    return undefined;
            }
            if (!call.tries.isNext(node, this.world.now()))
                return undefined;
            if (node.isToBeProbed(this.world.now()) && !(await this.isReady(node, call)))
                return undefined;
            return await this.ask(node, call);
        }
        finally {
            node.openCalls -= calls;
            giveBack?.();
            this.release(node, call);
        }
    }
    release(node, { connections }) {
        if (this.world.browser || this.world.direct?.())
            connections.release(node);
        else
            this.world.schedule(() => connections.release(node), REUSE_MS);
    }
    async shareWithTabs(shared, node, others, { task, tries, connections }) {
        const now = this.world.now();
        const longestMs = task.remainingMs(now) - task.shareMs(now);
        const ms = others > 0 ? Math.min(longestMs, TABS_MS) : longestMs;
        const giveBack = await shared.take(node.url, connections === this.waits, ms, task.signal);
        if (giveBack)
            return giveBack;
        if (others === 0)
            return () => { };
        tries.passOver(node, "other tabs use all connections to it");
        return undefined;
    }
    async connect(nodes, { task, connections }) {
        let leave = () => { };
        let taken;
        const turn = () => new Promise((resolve) => {
            leave = connections.wait(nodes, (node) => {
                taken = node;
                resolve(node);
            });
        });
        try {
            return await (0, world_js_1.within)(this.world, task.remainingMs(this.world.now()), task.signal, turn);
        }
        catch (error) {
            leave();
            if (taken)
                connections.release(taken);
            if (error instanceof world_js_1.TimeUp)
                return undefined;
            throw error;
        }
    }
    async ask(node, call) {
        const { request, task } = call;
        const began = this.world.now();
        if (!task.hasTimeAfter(0, began))
            return undefined;
        if (task.signal?.aborted)
            throw new world_js_1.Cancelled();
        const ms = task.shareMs(began);
        const init = {
            method: request.method,
            headers: {
                ...this.headersBeside(request.headers, request.id),
                ...request.headers,
                ...(request.sender ? { "Starling-Sender": request.sender() } : {}),
            },
            ...(request.body === undefined ? {} : { body: request.body }),
        };
        const waitMs = Math.max(0, Math.ceil((request.waitsUntil ?? began) - began));
        const url = node.url + targetOf(request, ms, waitMs);
        const patienceMs = this.nodes.patienceMs(node, request.work, began);
        const isImpatient = request.id === undefined &&
            call.sent < IMPATIENT_TRIES &&
            call.tries.hasOtherThan(node, began);
        const limitMs = isImpatient ? Math.min(waitMs + ms, patienceMs) : waitMs + ms;
        let outcome;
        task.tries += 1;
        call.sent += 1;
        try {
            outcome = await (0, exchange_js_1.exchange)(this.world, url, init, { ms: limitMs, signal: task.signal });
        }
        catch (error) {
            task.isInDoubt ||= request.id !== undefined;
            throw error;
        }
        const now = this.world.now();
        const isSlow = now - began >= patienceMs - EARLY_MS;
        const isServed = outcome.kind === "answer" && (0, answer_js_1.isSuccess)(outcome.answer);
        if (request.work && (isSlow || isServed)) {
            this.nodes.record(node, request.work, began, now, isSlow);
        }
        if (outcome.kind === "answer")
            return this.conclude(node, outcome.answer, call);
        task.isInDoubt ||= request.id !== undefined && outcome.mayHaveArrived;
        const isGivenUp = isImpatient && isSlow;
        if (!isGivenUp && task.isFairShare(ms))
            node.failed(began, now, outcome.reason);
        this.passOver(node, outcome.reason, call, outcome.isUntrusted);
        return undefined;
    }
    headersBeside(own = {}, id) {
        const general = Object.entries({ ...this.headers, ...idHeader(id) });
        if (general.length === 0)
            return {};
        const named = new Set(Object.keys(own).map((name) => name.toLowerCase()));
        return Object.fromEntries(general.filter(([name]) => !named.has(name.toLowerCase())));
    }
    async finish(answer, call) {
        const { request, task } = call;
        const isWrite = request.id !== undefined;
        if (task.isInDoubt && (await this.endsDoubt(answer, call)))
            task.isInDoubt = false;
        const isUnknown = isWrite && task.isInDoubt && (0, answer_js_1.isAboutStoredData)(answer);
        if (!isUnknown && (0, answer_js_1.isSuccess)(answer))
            return answer;
        const verdict = (0, answer_js_1.judgeError)(answer);
        const maybeApplied = (isWrite && verdict.failure.maybeApplied) || task.isInDoubt;
        const failure = { ...verdict.failure, maybeApplied };
        const doubt = task.isInDoubt
            ? "; but an earlier try may have been applied, or may still be"
            : "";
        const text = (verdict.kind === "conflict" && request.conflictText?.(answer)) || verdict.text;
        const message = `${task.label}: ${text}${doubt}`;
        if (isUnknown)
            throw new errors_js_1.MaybeWritten(message, failure);
        if (verdict.kind === "not-unique")
            throw new errors_js_1.NotUnique(message, verdict.index, failure);
        if (verdict.kind !== "conflict")
            throw new errors_js_1.Refused(message, failure);
        throw new errors_js_1.Conflict(message, failure, request.changedKeys?.(answer), (0, answer_js_1.failedField)(answer));
    }
    async endsDoubt(answer, { request, task }) {
        const code = answer.headers.get("Starling-Error") ?? "";
        const hasKey = Object.keys(request.headers ?? {}).some((name) => /^idempotency-key$/i.test(name));
        if (!hasKey || !STORED_REFUSALS.has(code))
            return false;
        if (code === answer_js_1.NOT_UNIQUE || request.path === "/v1/batch")
            return true;
        const bucket = KEY_PATH.exec(request.path)?.[1];
        if (bucket === undefined)
            return false;
        const question = { method: "GET", path: `/v1/buckets/${bucket}`, parameters: {} };
        try {
            return (0, seen_js_1.parseJson)(await this.send(question, task))?.exact === true;
        }
        catch (error) {
            if (error instanceof errors_js_1.StarlingError)
                return false;
            throw error;
        }
    }
    conclude(node, answer, call) {
        const { request, task, tries } = call;
        node.answered();
        const verdict = (0, answer_js_1.judge)(answer);
        if (verdict.kind !== "refusal")
            return answer;
        const { text } = verdict;
        task.isInDoubt ||= request.id !== undefined && verdict.isInDoubt;
        if (verdict.isBusy)
            node.refused(this.world.now(), verdict.retryAfterMs ?? BUSY_MS, text);
        tries.refused(verdict);
        this.passOver(node, text, call);
        return undefined;
    }
    passOver(node, reason, { request, task, tries }, isUntrusted = false) {
        if (request.isOnce && task.isInDoubt) {
            throw task.outOfTime(`${node.url}: ${reason}`, { requestId: request.id });
        }
        tries.passOver(node, reason, isUntrusted);
        this.log.debug?.(`starling: ${task.label} is tried again; ${node.url}: ${reason}`);
    }
    async isReady(node, call) {
        const { task } = call;
        const began = this.world.now();
        const patienceMs = this.nodes.patienceMs(node, call.request.work, began);
        const limit = { ms: Math.min(PROBE_MS, patienceMs, task.shareMs(began)), signal: task.signal };
        const init = { method: "GET", headers: {} };
        node.beginProbe();
        let outcome;
        try {
            outcome = await (0, exchange_js_1.exchange)(this.world, `${node.url}/readyz`, init, limit);
        }
        finally {
            node.endProbe();
        }
        const now = this.world.now();
        if (outcome.kind === "answer" && outcome.answer.status < 500) {
            node.answered();
            return true;
        }
        const reason = outcome.kind === "answer" ? "it is not ready" : outcome.reason;
        if (outcome.kind === "answer") {
            node.refused(now, (0, answer_js_1.retryAfterMs)(outcome.answer) ?? BUSY_MS, reason);
        }
        else
            node.failed(began, now, reason);
        this.passOver(node, reason, call, outcome.kind === "silence" && outcome.isUntrusted);
        return false;
    }
}
exports.Transport = Transport;
function idHeader(id) {
    return id === undefined ? {} : { "Starling-Request-Id": id };
}
function targetOf({ path, parameters }, tryMs, waitMs) {
    const toldMs = Math.max(1, Math.floor(Math.min(tryMs * TOLD_SHARE, MOST_TOLD_MS)));
    const pairs = [];
    for (const name in parameters) {
        const value = parameters[name];
        if (value === true)
            pairs.push(`${name}=${toldMs}ms`);
        else if (typeof value === "string")
            pairs.push(`${name}=${encodeURIComponent(value)}`);
        else if (value !== undefined)
            pairs.push(`${name}=${(0, keys_js_1.percentEncode)(value)}`);
    }
    if (waitMs > 0)
        pairs.push(`wait=${waitMs}ms`);
    if (pairs.length === 0)
        return path;
    return `${path}${path.includes("?") ? "&" : "?"}${pairs.join("&")}`;
}
