// The node for the tests of an application.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtemp, readdir, rmdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { TestNode } from "starling-client/testing";
import { PACKAGE, Project, read } from "../support/project.ts";

const { CLUSTER_BINARY = "" } = process.env;
const KINDS = { plain: {}, documents: { documents: true }, exact: { exact: true } };

test("clear empties all kinds of buckets, and keeps their properties", async () => {
  const node = await TestNode.start(CLUSTER_BINARY);
  try {
    for (const isFirst of [true, false, false]) {
      for (const [name, properties] of Object.entries(KINDS)) {
        const bucket = node.db.json(name, { timeout: "1m" });
        if (isFirst && name !== "plain") await bucket.configure(properties);
        assert.deepEqual(await Array.fromAsync(bucket.keys()), []);
        await bucket.create("a", { n: 1 });
      }
      assert.equal(await node.db.json("exact").increment("a", "/n"), 2);
      await node.clear();
    }
  } finally {
    await node.stop();
  }
  await assert.rejects(fetch(node.url));
});

for (const [how, ending] of Object.entries({
  ends: "",
  "is killed": "process.kill(process.pid, 9);",
})) {
  test(`a program that ${how} leaves no node and no folder`, { timeout: 120_000 }, async () => {
    const program = `
      const { TestNode } = await import("starling-client/testing");
      console.log((await TestNode.start(process.env.CLUSTER_BINARY)).url);
      ${ending}`;
    const TMPDIR = await mkdtemp(join(tmpdir(), "program-"));
    const options = { cwd: PACKAGE, env: { ...process.env, TMPDIR }, encoding: "utf8" } as const;
    const { stdout } = spawnSync("node", ["--input-type=module", "-e", program], options);
    while ((await readdir(TMPDIR)).length > 0) await sleep(50);
    await rmdir(TMPDIR);
    await assert.rejects(fetch(new URL(stdout.trim())));
  });
}

test("a missing or failing program is explained", async () => {
  await assert.rejects(TestNode.start("/nowhere/starling"), /STARLING_BINARY/);
  await assert.rejects(TestNode.start(process.execPath), /has not started:\n.*server/s);
});

test("the example of the README passes", async () => {
  const [, example = ""] =
    /^## Test an application$.*?^```mjs\n(.*?)^```$/ms.exec(await read("README.md")) ?? [];
  const project = await Project.with(PACKAGE);
  // The example is a test of its own, and must not report to this one.
  const start = `delete process.env.NODE_TEST_CONTEXT; process.env.STARLING_BINARY = process.env.CLUSTER_BINARY;`;
  try {
    assert.match(await project.run("example.js", `${start}\n${example}`), /pass 1\b/);
  } finally {
    await project.remove();
  }
});
