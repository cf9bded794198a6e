// The behaviours that all clients share, against scripted servers.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type Behaviour,
  behavioursIn,
  type Exchange,
  open,
  optionsOf,
  Play,
} from "./support/behaviours.ts";
import { Clock, clientIn } from "./support/clock.ts";
import { type Received, type ScriptedAnswer, Servers } from "./support/servers.ts";

/** Compares requests with those that are expected, in their order. */
class Script {
  private expected: Exchange[] = [];
  private inOrder = true;
  private faults: string[] = [];
  play: Play | undefined;

  /** Ends the last step, and begins the next one. */
  expect(exchanges: readonly Exchange[], inOrder: boolean): void {
    assert.deepEqual(this.faults, []);
    assert.deepEqual(this.expected, [], "requests that have not come");
    this.expected = [...exchanges];
    this.inOrder = inOrder;
  }

  answer(request: Received): ScriptedAnswer {
    const faults: string[] = [];
    for (const [index, exchange] of this.expected.entries()) {
      const fault = this.faultOf(request, exchange);
      if (fault === undefined) {
        this.expected.splice(index, 1);
        return exchange.answer;
      }
      faults.push(fault);
      if (this.inOrder) break;
    }
    const { method, path, node } = request;
    this.faults.push(`unexpected: ${method} ${path} at node ${node}; ${faults.join("; ")}`);
    return { status: 418 };
  }

  private faultOf(
    request: Received,
    { node, request: expected = {} }: Exchange,
  ): string | undefined {
    if (node !== undefined && request.node !== node) return `it should be at node ${node}`;
    try {
      this.play?.match(expected, viewOf(request, expected), "the request");
      return undefined;
    } catch (error) {
      return String(error);
    }
  }
}

function viewOf(request: Received, expected: Record<string, unknown>): Record<string, unknown> {
  const view: Record<string, unknown> = { ...request };
  if ("json" in expected) view.json = JSON.parse(request.body.toString());
  view.text = request.body.toString();
  view.base64 = request.body.toString("base64");
  return view;
}

async function play(behaviour: Behaviour): Promise<void> {
  const clock = new Clock();
  const script = new Script();
  const servers = new Servers(clock, (request) => script.answer(request));
  await servers.start(behaviour.nodes ?? ["up"]);
  try {
    const client = clientIn(clock.world(), servers.urls, optionsOf(behaviour.client));
    const bucketName = behaviour.bucket?.name ?? "carts";
    const isNotHere = async () => assert.fail("only nodes of a real cluster are killed");
    const stage = {
      client,
      bucket: open(client, behaviour, bucketName),
      bucketName,
      now: () => clock.now(),
      pause: (ms: number) => clock.pass(ms),
      kill: isNotHere,
      restart: isNotHere,
    };
    script.play = new Play(stage, (exchanges, inOrder) => script.expect(exchanges, inOrder));
    await script.play.steps(behaviour.steps);
  } finally {
    await servers.stop();
  }
}

for (const behaviour of behavioursIn("scripted")) test(behaviour.name, () => play(behaviour));
