// A real cluster of three nodes, made by scripts/cluster.sh.

import { execFile } from "node:child_process";
import { createSocket, type Socket } from "node:dgram";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

const SCRIPT = join(import.meta.dirname, "../../../../scripts/cluster.sh");
const NODES = 3;

/** Runs a program to its end. Throws what it says if it fails. */
export const run = promisify(execFile);

export class Cluster {
  readonly urls: readonly string[];
  private readonly folder: string;
  private readonly basePort: number;

  private constructor(folder: string, basePort: number) {
    this.folder = folder;
    this.basePort = basePort;
    this.urls = Array.from(
      { length: NODES },
      (_, node) => `http://127.0.0.1:${basePort + 10 * node}`,
    );
  }

  static async start(): Promise<Cluster> {
    const cluster = new Cluster(await mkdtemp(join(tmpdir(), "starling-")), await freeBasePort());
    await cluster.script("up", NODES);
    return cluster;
  }

  kill(node: number): Promise<void> {
    return this.script("kill", node);
  }

  restart(node: number): Promise<void> {
    return this.script("restart", node);
  }

  async stop(): Promise<void> {
    await this.script("down");
    await rm(this.folder, { recursive: true });
  }

  private async script(...command: (string | number)[]): Promise<void> {
    const env = {
      ...process.env,
      CLUSTER_DIR: join(this.folder, "cluster"),
      CLUSTER_BASE_PORT: String(this.basePort),
    };
    await run(SCRIPT, command.map(String), { env });
  }
}

/** Reserves a cluster's ports until this process ends, as tests/e2e/ports.rs does. */
async function freeBasePort(): Promise<number> {
  for (let base = 20_000; base < 25_000; base += 100) {
    const ports = Array.from({ length: NODES }, (_, node) => [
      base + 10 * node,
      base + 10 * node + 1,
    ]);
    const reserved = await Promise.all(ports.flat().map(reserve));
    if (reserved.every((socket) => socket)) return base;
    for (const socket of reserved) socket?.close();
  }
  throw new Error("there are no free ports");
}

/** Binds the UDP port with this number; `undefined` if that or the TCP port is in use. */
function reserve(port: number): Promise<Socket | undefined> {
  return new Promise((resolve) => {
    const socket = createSocket("udp4").unref();
    const giveUp = () => socket.close(() => resolve(undefined));
    socket.once("error", giveUp).bind(port, "127.0.0.1", () => {
      const server = createServer().once("error", giveUp);
      server.listen(port, "127.0.0.1", () => server.close(() => resolve(socket)));
    });
  });
}
