"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.TestNode = void 0;
const node_child_process_1 = require("node:child_process");
const node_events_1 = require("node:events");
const node_fs_1 = require("node:fs");
const node_http_1 = require("node:http");
const node_net_1 = require("node:net");
const node_os_1 = require("node:os");
const node_path_1 = require("node:path");
const promises_1 = require("node:timers/promises");
const client_js_1 = require("./client.js");
const START_MS = 60_000;
const STARTS = 3;
const GUARD = 'read -r _; kill -9 "$1"; sleep 1; rm -rf "$2"';
class TestNode {
    url;
    db;
    child;
    guard;
    folder = (0, node_fs_1.mkdtempSync)((0, node_path_1.join)((0, node_os_1.tmpdir)(), "starling-"));
    ended;
    constructor(program, url, peer) {
        this.url = url;
        this.db = new client_js_1.Client(url);
        const addresses = ["--http", new URL(url).host, "--peer", peer];
        const variables = Object.entries(process.env).filter(([name]) => !name.startsWith("STARLING_"));
        const log = (0, node_fs_1.openSync)((0, node_path_1.join)(this.folder, "log"), "w");
        this.child = (0, node_child_process_1.spawn)(program, ["server", ...addresses, "--data-dir", (0, node_path_1.join)(this.folder, "data")], {
            cwd: this.folder,
            env: Object.fromEntries(variables),
            stdio: ["ignore", log, log],
        });
        (0, node_fs_1.closeSync)(log);
        this.ended = new Promise((done) => this.child.on("exit", done).on("error", done));
        this.child.unref();
        if (this.child.pid !== undefined)
            this.guard = guard(this.child.pid, this.folder);
    }
    static async start(binary) {
        const { STARLING_BINARY } = process.env;
        const named = binary || STARLING_BINARY || "starling";
        const program = named.includes(node_path_1.sep) ? (0, node_path_1.resolve)(named) : named;
        let log = "";
        for (let attempt = 0; attempt < STARTS; attempt += 1) {
            const [http, peer] = await Promise.all([freeAddress(), freeAddress()]);
            const node = new TestNode(program, `http://${http}`, peer);
            if (await node.becomesReady())
                return node;
            log = (0, node_fs_1.readFileSync)((0, node_path_1.join)(node.folder, "log"), "utf8");
            await node.stop();
            if (node.child.pid === undefined) {
                throw new Error(`there is no program ${named}: set STARLING_BINARY to the path of starling`);
            }
        }
        throw new Error(`${named} has not started:\n${log}`);
    }
    async clear() {
        const response = await this.db.request("GET", "/v1/buckets?all=true");
        const { buckets } = (await response.json());
        for (const name of Object.keys(buckets))
            await this.db.bytes(name).clear();
    }
    async stop() {
        this.guard?.kill("SIGKILL");
        this.child.ref();
        if (this.child.pid !== undefined)
            this.child.kill("SIGKILL");
        await this.ended;
        (0, node_fs_1.rmSync)(this.folder, { recursive: true, force: true, maxRetries: 3 });
    }
    async becomesReady() {
        const end = performance.now() + START_MS;
        const { child } = this;
        while (child.pid !== undefined && (child.exitCode ?? child.signalCode) === null) {
            if (await isReady(this.url))
                return true;
            if (performance.now() > end)
                break;
            await (0, promises_1.setTimeout)(20);
        }
        return false;
    }
}
exports.TestNode = TestNode;
function guard(node, folder) {
    const script = (0, node_child_process_1.spawn)("sh", ["-c", GUARD, "starling-guard", String(node), folder], {
        detached: true,
        stdio: ["pipe", "ignore", "ignore"],
    });
    script.unref();
    return script;
}
function isReady(url) {
    return new Promise((done) => {
        const options = { agent: false, timeout: 1_000 };
        const request = (0, node_http_1.get)(`${url}/readyz`, options, (response) => {
            done(response.resume().statusCode === 200);
        });
        request.on("timeout", () => request.destroy()).on("error", () => done(false));
    });
}
async function freeAddress() {
    const server = (0, node_net_1.createServer)().listen(0, "127.0.0.1");
    await (0, node_events_1.once)(server, "listening");
    const { port } = server.address();
    await (0, node_events_1.once)(server.close(), "close");
    return `127.0.0.1:${port}`;
}
