// HTTP servers that answer as a behaviour says.

import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import { type AddressInfo, connect, type Socket } from "node:net";
import { type Clock, MARK } from "./clock.ts";

/** A scripted response. */
export interface ScriptedAnswer {
  readonly status?: number;
  readonly headers?: Record<string, string>;
  readonly json?: unknown;
  readonly text?: string;
  readonly base64?: string;
  readonly problem?: Record<string, unknown>;
  readonly fails?: "cut" | "silent" | "half" | "slow";
  /** Seconds before the response. */
  readonly after?: number;
}

/** A request as a server has got it. */
export interface Received {
  /** From 1. */
  readonly node: number;
  readonly method: string;
  readonly path: string;
  readonly query: Record<string, string>;
  readonly headers: Record<string, unknown>;
  readonly body: Buffer;
}

/** Says what to answer. */
export type Script = (request: Received) => ScriptedAnswer;

const SLOW_MS = 50;

/** Fake nodes. The ports of down nodes refuse connections. */
export class Servers {
  readonly urls: string[] = [];
  /** Connections that were opened, and not closed yet. */
  open = 0;
  /** The most that were open at a time. */
  mostOpen = 0;
  private readonly servers: Server[] = [];
  private readonly holders: Socket[] = [];
  private readonly clock: Clock | undefined;
  private readonly script: Script;

  constructor(clock: Clock | undefined, script: Script) {
    this.clock = clock;
    this.script = script;
  }

  async start(nodes: readonly string[]): Promise<void> {
    for (const [index, state] of nodes.entries()) {
      const port = await this.listen(index + 1);
      this.urls.push(`http://127.0.0.1:${state === "down" ? await this.deadPort(port) : port}`);
    }
  }

  async stop(): Promise<void> {
    for (const socket of this.holders) socket.destroy();
    for (const server of this.servers) {
      server.closeAllConnections();
      await new Promise((resolve) => server.close(resolve));
    }
  }

  private async listen(node: number): Promise<number> {
    const server = createServer({ keepAliveTimeout: 60_000 }, (request, response) => {
      void this.handle(node, request, response);
    });
    server.on("connection", (socket) => {
      this.open += 1;
      this.mostOpen = Math.max(this.mostOpen, this.open);
      socket.on("close", () => {
        this.open -= 1;
      });
    });
    this.servers.push(server);
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    return (server.address() as AddressInfo).port;
  }

  /** A port that is taken, by the far end of a connection, so that nobody can listen there. */
  private async deadPort(port: number): Promise<number> {
    const socket = connect(port, "127.0.0.1");
    this.holders.push(socket);
    await new Promise((resolve) => socket.once("connect", resolve));
    return socket.localPort ?? 0;
  }

  private async handle(
    node: number,
    request: IncomingMessage,
    response: ServerResponse,
  ): Promise<void> {
    const chunks: Buffer[] = [];
    try {
      for await (const chunk of request) chunks.push(chunk as Buffer);
    } catch {
      return;
    }
    const [path = "", query = ""] = (request.url ?? "").split("?");
    const { [MARK]: mark, ...headers } = request.headers;
    const answer = this.script({
      node,
      method: request.method ?? "",
      path,
      query: Object.fromEntries(new URLSearchParams(query)),
      headers,
      body: Buffer.concat(chunks),
    });
    if (answer.after === undefined) this.answer(answer, response, String(mark));
    else this.answerLate(answer, response, String(mark));
  }

  private answerLate(answer: ScriptedAnswer, response: ServerResponse, mark: string): void {
    const send = () => {
      if (this.clock?.resume(mark)) this.answer(answer, response, mark);
    };
    this.clock?.schedule(send, (answer.after ?? 0) * 1_000);
    this.clock?.stall(mark);
  }

  private answer(answer: ScriptedAnswer, response: ServerResponse, mark: string): void {
    const { fails } = answer;
    if (fails === "cut") response.socket?.destroy();
    else if (fails === "silent") this.clock?.stall(mark);
    else {
      const { body, headers } = contentOf(answer);
      response.writeHead(answer.status ?? 200, { ...headers, ...lengthOf(answer, body) });
      if (fails === "half") {
        response.write(body.subarray(0, body.length / 2), () => response.socket?.destroy());
      } else if (fails === "slow") this.drip(response, body, mark);
      else response.end(body);
    }
  }

  /** Sends a byte now and then. */
  private drip(response: ServerResponse, body: Buffer, mark: string): void {
    response.flushHeaders();
    this.clock?.stall(mark);
    const send = (at: number) => {
      if (response.destroyed) return;
      response.write(body.subarray(at, at + 1));
      if (at + 1 < body.length) this.clock?.schedule(() => send(at + 1), SLOW_MS);
      else {
        this.clock?.resume(mark);
        response.end();
      }
    };
    this.clock?.schedule(() => send(0), SLOW_MS);
  }
}

function lengthOf({ status }: ScriptedAnswer, body: Buffer): Record<string, string> {
  return status === 204 ? {} : { "content-length": String(body.length) };
}

function contentOf(answer: ScriptedAnswer): { body: Buffer; headers: Record<string, string> } {
  const { headers = {}, problem, status } = answer;
  if (problem) {
    const body = Buffer.from(JSON.stringify({ title: "scripted", status, ...problem }));
    const own = {
      "content-type": "application/problem+json",
      "starling-error": String(problem.code),
    };
    return { body, headers: { ...own, ...headers } };
  }
  if ("json" in answer) {
    const body = Buffer.from(JSON.stringify(answer.json));
    return { body, headers: { "content-type": "application/json", ...headers } };
  }
  if (answer.text !== undefined) {
    return {
      body: Buffer.from(answer.text),
      headers: { "content-type": "text/plain", ...headers },
    };
  }
  const body = Buffer.from(answer.base64 ?? "", "base64");
  return { body, headers: { "content-type": "application/octet-stream", ...headers } };
}
