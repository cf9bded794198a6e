// The core decides without I/O: which node, how long to wait, when to give up.

import assert from "node:assert/strict";
import { test } from "node:test";
import { best, type Log, Node, Nodes } from "../dist/core/nodes.js";
import { Task } from "../dist/core/task.js";
import { Tries } from "../dist/core/tries.js";
import { Turns } from "../dist/core/turns.js";

const silent: Log = {};

/** How long a node is paused after a failure at this time. */
function pauseAfter(node: Node, now: number): number {
  node.failed(now, now, "it is gone");
  let ms = 0;
  while (node.isPaused(now + ms)) ms += 500;
  return ms;
}

test("a node that goes on failing is paused for a second, doubling to 30", () => {
  const node = new Node("http://a", silent);
  let now = 10;
  const pauses = Array.from({ length: 7 }, () => {
    const pause = pauseAfter(node, now);
    now += pause;
    assert.ok(node.isToBeProbed(now));
    return pause;
  });
  assert.deepEqual(pauses, [1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]);
  node.answered();
  assert.equal(node.isToBeProbed(now), false);
  assert.equal(pauseAfter(node, now), 1_000);
});

test("failures at the same time count once", () => {
  const node = new Node("http://a", silent);
  for (const now of [100, 101, 900]) node.failed(50, now, "no answer");
  assert.equal(node.isPaused(1_099), true);
  assert.equal(node.isPaused(1_100), false);
});

test("a busy node is paused for as long as it says, whatever others hear from it", () => {
  const node = new Node("http://a", silent);
  node.refused(0, 2_000, "overloaded");
  node.refused(10, 1_000, "overloaded");
  node.answered();
  assert.equal(node.isPaused(1_999), true);
  assert.equal(node.isPaused(2_000), false);
  assert.equal(node.isToBeProbed(2_000), false);
});

test("nodes that are paused are asked last, and leave their turns to all others", () => {
  const [a, b, c] = ["a", "b", "c"].map((name) => new Node(name, silent)) as [Node, Node, Node];
  const nodes = new Nodes([a, b, c]);
  b.failed(1, 1, "it is gone");
  const firsts = Array.from({ length: 4 }, () =>
    nodes
      .inTurn(2)
      .map((node) => node.url)
      .join(""),
  );
  assert.deepEqual(firsts, ["acb", "cab", "acb", "cab"]);
  assert.deepEqual(best([b, c], 2), [c]);
  assert.deepEqual(best([b], 2), [b]);
});

test("updates of one key take turns, in the order in which they came", () => {
  const turns = new Turns();
  const came: string[] = [];
  const enter = (key: string, name: string) => turns.enter(key, () => came.push(name));
  const leaveFirst = enter("a", "first");
  const leaveSecond = enter("a", "second");
  const leaveThird = enter("a", "third");
  enter("b", "other");
  assert.deepEqual(came, ["first", "other"]);
  leaveSecond();
  leaveFirst();
  leaveFirst();
  assert.deepEqual(came, ["first", "other", "third"]);
  leaveThird();
  enter("a", "next");
  assert.equal(came.at(-1), "next");
});

test("after each round the wait doubles, with jitter, until time is up", () => {
  const node = new Node("http://a", silent);
  const tries = new Tries([node], new Task("put carts/ada", 5_000, 0), "id");
  let now = 0;
  const waits: number[] = [];
  for (;;) {
    assert.equal(tries.next(now, 0).kind, "ask");
    tries.passOver(node, "503 unavailable");
    const step = tries.next(now, waits.length % 2);
    if (step.kind === "fail") {
      assert.equal(step.error.name, "Unavailable");
      assert.equal(step.error.requestId, "id");
      assert.match(step.error.message, /^put carts\/ada .* http:\/\/a: 503 unavailable$/);
      break;
    }
    assert.ok(step.kind === "wait");
    waits.push(step.ms);
    now += step.ms;
  }
  assert.deepEqual(waits, [25, 100, 100, 400, 400, 1_000, 500, 1_000, 500]);
});
