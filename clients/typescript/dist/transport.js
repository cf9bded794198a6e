// Sends requests as `core` decides: to which node, for how long, and whether again.
import { failedField, isAboutStoredData, isSuccess, judge, judgeError, NOT_UNIQUE, retryAfterMs, } from "./core/answer.js";
import { Connections } from "./core/connections.js";
import { Node, Nodes } from "./core/nodes.js";
import { Tries } from "./core/tries.js";
import { Turns } from "./core/turns.js";
import { Conflict, MaybeWritten, NotUnique, Refused, StarlingError } from "./errors.js";
import { exchange } from "./exchange.js";
import { percentEncode } from "./keys.js";
import { parseJson } from "./seen.js";
import { SharedConnections } from "./tabs.js";
import { Cancelled, sleep, TimeUp, within } from "./world.js";
const PROBE_MS = 250;
/** The share of an attempt's time that the node gets as its timeout. The rest is for the network. */
const TOLD_SHARE = 0.9;
const MOST_TOLD_MS = 60_000;
/** A stalled node slows the others for a moment. So a read may leave a healthy node for the stalled one. */
const IMPATIENT_TRIES = 2;
/** Timers may end this much too early. */
const EARLY_MS = 2;
/** The `fetch` of Node.js can reuse a connection only a moment after the response. Before that, it would open another one. */
const REUSE_MS = 1;
/** The pause for a busy or unready node that sends no `Retry-After`. */
const BUSY_MS = 1_000;
/** How long a request waits for other tabs before it goes to another node. */
const TABS_MS = 250;
/** After this time, a slow update stops blocking the next one. */
const LONGEST_TURN_MS = 250;
/** A hint names its bucket and index, so there can be any number of different ones. */
const MOST_HINTS = 100;
const KEY_PATH = /^\/v1\/kv(?:64)?\/([^/]+)\//;
/** The refusals that an exact bucket stores under the `Idempotency-Key`. */
const STORED_REFUSALS = new Set(["precondition-failed", "not-found", NOT_UNIQUE]);
/** The nodes of a client, and its connections to them. */
export class Transport {
    urls;
    headers;
    log;
    world;
    nodes;
    calls;
    waits;
    shared;
    turns = new Turns();
    loggedHints = new Set();
    /** A stack of the `Starling-Sender` names that no edit uses now. A key keeps a receipt for each name, so few are best. */
    freeSenders = [];
    constructor(urls, 
    /** Sent with every request. */
    headers, log, world) {
        this.urls = urls;
        this.headers = headers;
        this.log = log;
        this.world = world;
        const nodes = urls.map((url) => new Node(url, log));
        this.nodes = new Nodes(nodes);
        this.calls = Connections.forCalls(nodes, world.browser !== undefined);
        this.waits = Connections.forWaits(nodes, world.browser !== undefined);
        this.shared = world.browser?.locks && new SharedConnections(world, world.browser.locks);
    }
    /** Sends a request until it is answered, or the task's time is up. */
    async send(request, task) {
        const call = {
            request,
            task,
            tries: new Tries(this.nodes.inTurn(this.world.now()), task, request.id),
            connections: request.waitsUntil === undefined ? this.calls : this.waits,
            sent: 0,
        };
        try {
            for (;;) {
                const step = call.tries.next(this.world.now(), this.world.random());
                if (step.kind === "fail")
                    throw step.error;
                if (step.kind === "wait")
                    await sleep(this.world, step.ms, task.signal);
                else {
                    const answer = await this.askOneOf(step.nodes, call);
                    if (answer)
                        return await this.finish(answer, call);
                }
            }
        }
        catch (error) {
            throw error instanceof Cancelled ? task.cancelled(request.id) : error;
        }
    }
    /**
     * Waits briefly for the turn to update this key. Turns only save work, because conditions protect the writes. Returns
     * a function that ends the turn.
     */
    async turn(key, task) {
        let leave = () => { };
        let stopTimer = () => { };
        const turn = () => new Promise((resolve) => {
            leave = this.turns.enter(key, resolve);
        });
        try {
            await within(this.world, task.remainingMs(this.world.now()) / 2, task.signal, turn);
            stopTimer = this.world.schedule(leave, LONGEST_TURN_MS);
        }
        catch (error) {
            leave();
            if (!(error instanceof TimeUp)) {
                throw error instanceof Cancelled ? task.cancelled(undefined) : error;
            }
        }
        return () => {
            stopTimer();
            leave();
        };
    }
    /** Logs the hint in the JSON of a response, if it has a new one. */
    logHint({ hint }) {
        const logged = this.loggedHints;
        if (typeof hint !== "string" || logged.has(hint) || logged.size === MOST_HINTS)
            return;
        logged.add(hint);
        this.log.warn?.(`starling: ${hint}`);
    }
    /** Lets time pass between two requests of a task. */
    async pause(ms, task) {
        try {
            await sleep(this.world, ms, task.signal);
        }
        catch {
            throw task.cancelled(undefined);
        }
    }
    /** Returns `undefined` if a retry is needed. */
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
            // The node may have failed while this call waited for a connection.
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
        // Release at once in browsers: they throttle timers in hidden pages, and limit connections themselves.
        if (this.world.browser || this.world.direct?.())
            connections.release(node);
        else
            this.world.schedule(() => connections.release(node), REUSE_MS);
    }
    /** Waits for a connection that no tab uses. Returns its release function, or `undefined` to try other nodes first. */
    async shareWithTabs(shared, node, others, { task, tries, connections }) {
        const now = this.world.now();
        const longestMs = task.remainingMs(now) - task.shareMs(now);
        const ms = others > 0 ? Math.min(longestMs, TABS_MS) : longestMs;
        const giveBack = await shared.take(node.url, connections === this.waits, ms, task.signal);
        if (giveBack)
            return giveBack;
        // Try the last node even without a lock, because a tab paused in a debugger never releases its locks.
        if (others === 0)
            return () => { };
        tries.passOver(node, "other tabs use all connections to it");
        return undefined;
    }
    /** Waits for a connection to one of the nodes; `undefined` if time is up before that. */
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
            return await within(this.world, task.remainingMs(this.world.now()), task.signal, turn);
        }
        catch (error) {
            leave();
            // One signal can end several calls, and one of them may have passed its connection on to this one.
            if (taken)
                connections.release(taken);
            if (error instanceof TimeUp)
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
            throw new Cancelled();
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
        // The node is told the whole time, because it would otherwise count a timeout.
        const limitMs = isImpatient ? Math.min(waitMs + ms, patienceMs) : waitMs + ms;
        let outcome;
        task.tries += 1;
        call.sent += 1;
        try {
            outcome = await exchange(this.world, url, init, { ms: limitMs, signal: task.signal });
        }
        catch (error) {
            task.isInDoubt ||= request.id !== undefined;
            throw error;
        }
        const now = this.world.now();
        const isSlow = now - began >= patienceMs - EARLY_MS;
        const isServed = outcome.kind === "answer" && isSuccess(outcome.answer);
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
    /** The client's headers and the write's id, except headers that the request sets itself, ignoring case. */
    headersBeside(own = {}, id) {
        const general = Object.entries({ ...this.headers, ...idHeader(id) });
        if (general.length === 0)
            return {};
        const named = new Set(Object.keys(own).map((name) => name.toLowerCase()));
        return Object.fromEntries(general.filter(([name]) => !named.has(name.toLowerCase())));
    }
    /** Returns a final response, or throws its error. It may send a request, so the call must hold no connection. */
    async finish(answer, call) {
        const { request, task } = call;
        const isWrite = request.id !== undefined;
        if (task.isInDoubt && (await this.endsDoubt(answer, call)))
            task.isInDoubt = false;
        const isUnknown = isWrite && task.isInDoubt && isAboutStoredData(answer);
        if (!isUnknown && isSuccess(answer))
            return answer;
        const verdict = judgeError(answer);
        const maybeApplied = (isWrite && verdict.failure.maybeApplied) || task.isInDoubt;
        const failure = { ...verdict.failure, maybeApplied };
        const doubt = task.isInDoubt
            ? "; but an earlier try may have been applied, or may still be"
            : "";
        const text = (verdict.kind === "conflict" && request.conflictText?.(answer)) || verdict.text;
        const message = `${task.label}: ${text}${doubt}`;
        if (isUnknown)
            throw new MaybeWritten(message, failure);
        if (verdict.kind === "not-unique")
            throw new NotUnique(message, verdict.index, failure);
        if (verdict.kind !== "conflict")
            throw new Refused(message, failure);
        throw new Conflict(message, failure, request.changedKeys?.(answer), failedField(answer));
    }
    /**
     * Whether a response proves that no try of a write was applied, and that none will be. Only an exact bucket gives that
     * proof: it looks up the `Idempotency-Key` first, and stores the refusal under it. In other buckets, an earlier try may be
     * on a replica that is out of reach.
     */
    async endsDoubt(answer, { request, task }) {
        const code = answer.headers.get("Starling-Error") ?? "";
        const hasKey = Object.keys(request.headers ?? {}).some((name) => /^idempotency-key$/i.test(name));
        if (!hasKey || !STORED_REFUSALS.has(code))
            return false;
        // Only exact buckets have unique indexes and atomic batches. Other responses look alike everywhere.
        if (code === NOT_UNIQUE || request.path === "/v1/batch")
            return true;
        const bucket = KEY_PATH.exec(request.path)?.[1];
        if (bucket === undefined)
            return false;
        const question = { method: "GET", path: `/v1/buckets/${bucket}`, parameters: {} };
        try {
            return parseJson(await this.send(question, task))?.exact === true;
        }
        catch (error) {
            if (error instanceof StarlingError)
                return false;
            throw error;
        }
    }
    /** Returns the response if it is final, and `undefined` for a retry. */
    conclude(node, answer, call) {
        const { request, task, tries } = call;
        node.answered();
        const verdict = judge(answer);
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
    /** Skips a node until the next round. Throws if the request must not be retried. */
    passOver(node, reason, { request, task, tries }, isUntrusted = false) {
        if (request.isOnce && task.isInDoubt) {
            throw task.outOfTime(`${node.url}: ${reason}`, { requestId: request.id });
        }
        tries.passOver(node, reason, isUntrusted);
        this.log.debug?.(`starling: ${task.label} is tried again; ${node.url}: ${reason}`);
    }
    /** Asks a node that has failed whether it is ready. */
    async isReady(node, call) {
        const { task } = call;
        const began = this.world.now();
        const patienceMs = this.nodes.patienceMs(node, call.request.work, began);
        const limit = { ms: Math.min(PROBE_MS, patienceMs, task.shareMs(began)), signal: task.signal };
        const init = { method: "GET", headers: {} };
        node.beginProbe();
        let outcome;
        try {
            outcome = await exchange(this.world, `${node.url}/readyz`, init, limit);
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
            node.refused(now, retryAfterMs(outcome.answer) ?? BUSY_MS, reason);
        }
        else
            node.failed(began, now, reason);
        this.passOver(node, reason, call, outcome.kind === "silence" && outcome.isUntrusted);
        return false;
    }
}
function idHeader(id) {
    return id === undefined ? {} : { "Starling-Request-Id": id };
}
/** Path and query of an attempt that waits `waitMs` for a change, and has the timeout `tryMs`. */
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
            pairs.push(`${name}=${percentEncode(value)}`);
    }
    if (waitMs > 0)
        pairs.push(`wait=${waitMs}ms`);
    if (pairs.length === 0)
        return path;
    return `${path}${path.includes("?") ? "&" : "?"}${pairs.join("&")}`;
}
