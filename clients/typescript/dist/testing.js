// A real node for the tests of an application.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { get } from "node:http";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve, sep } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "./client.js";
const START_MS = 60_000;
/** Another program may take a port before the node does. */
const STARTS = 3;
/** The input of this script ends with the program. A listener would miss a kill, and Jest never calls one. */
const GUARD = 'read -r _; kill -9 "$1"; sleep 1; rm -rf "$2"';
/** A node on free ports of this machine, with its data in a temporary folder. It ends with the program. */
export class TestNode {
    url;
    /** A client of the node. */
    db;
    child;
    guard;
    folder = mkdtempSync(join(tmpdir(), "starling-"));
    ended;
    constructor(program, 
    /** The address for a client or a store. */
    url, peer) {
        this.url = url;
        this.db = new Client(url);
        const addresses = ["--http", new URL(url).host, "--peer", peer];
        // Settings for a real node must not let this one join its cluster.
        const variables = Object.entries(process.env).filter(([name]) => !name.startsWith("STARLING_"));
        const log = openSync(join(this.folder, "log"), "w");
        this.child = spawn(program, ["server", ...addresses, "--data-dir", join(this.folder, "data")], {
            cwd: this.folder,
            env: Object.fromEntries(variables),
            stdio: ["ignore", log, log],
        });
        closeSync(log);
        this.ended = new Promise((done) => this.child.on("exit", done).on("error", done));
        this.child.unref();
        if (this.child.pid !== undefined)
            this.guard = guard(this.child.pid, this.folder);
    }
    /** Starts `binary`, or `$STARLING_BINARY`, or `starling` from the `PATH`, and waits until it is ready. */
    static async start(binary) {
        const { STARLING_BINARY } = process.env;
        const named = binary || STARLING_BINARY || "starling";
        const program = named.includes(sep) ? resolve(named) : named;
        let log = "";
        for (let attempt = 0; attempt < STARTS; attempt += 1) {
            const [http, peer] = await Promise.all([freeAddress(), freeAddress()]);
            const node = new TestNode(program, `http://${http}`, peer);
            if (await node.becomesReady())
                return node;
            log = readFileSync(join(node.folder, "log"), "utf8");
            await node.stop();
            if (node.child.pid === undefined) {
                throw new Error(`there is no program ${named}: set STARLING_BINARY to the path of starling`);
            }
        }
        throw new Error(`${named} has not started:\n${log}`);
    }
    /** Deletes the keys of all buckets. Their properties stay, because applications set them only once. */
    async clear() {
        const response = await this.db.request("GET", "/v1/buckets?all=true");
        const { buckets } = (await response.json());
        for (const name of Object.keys(buckets))
            await this.db.bytes(name).clear();
    }
    /** Ends the node, and removes its data. */
    async stop() {
        this.guard?.kill("SIGKILL");
        this.child.ref();
        // After a failed start, Node.js would send the signal to the whole process group.
        if (this.child.pid !== undefined)
            this.child.kill("SIGKILL");
        await this.ended;
        rmSync(this.folder, { recursive: true, force: true, maxRetries: 3 });
    }
    async becomesReady() {
        const end = performance.now() + START_MS;
        const { child } = this;
        while (child.pid !== undefined && (child.exitCode ?? child.signalCode) === null) {
            if (await isReady(this.url))
                return true;
            if (performance.now() > end)
                break;
            await sleep(20);
        }
        return false;
    }
}
/** Starts a process that cleans up after the program. Its own session keeps Ctrl-C from it. */
function guard(node, folder) {
    const script = spawn("sh", ["-c", GUARD, "starling-guard", String(node), folder], {
        detached: true,
        stdio: ["pipe", "ignore", "ignore"],
    });
    script.unref();
    return script;
}
function isReady(url) {
    return new Promise((done) => {
        const options = { agent: false, timeout: 1_000 };
        const request = get(`${url}/readyz`, options, (response) => {
            done(response.resume().statusCode === 200);
        });
        request.on("timeout", () => request.destroy()).on("error", () => done(false));
    });
}
async function freeAddress() {
    const server = createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    const { port } = server.address();
    await once(server.close(), "close");
    return `127.0.0.1:${port}`;
}
