// The node for the tests of an application.

import assert from "node:assert/strict";
import { test } from "node:test";
import { TestNode } from "starling-client/testing";
import { collect } from "../support/behaviours.js";
import { run } from "../support/cluster.js";
import { PACKAGE, Project, read } from "../support/project.js";

const { CLUSTER_BINARY = "" } = process.env;
const KINDS = { plain: {}, documents: { documents: true }, exact: { exact: true } };

test("clear empties all kinds of buckets, and keeps their properties", async () => {
  const node = await TestNode.start(CLUSTER_BINARY);
  try {
    for (const isFirst of [true, false, false]) {
      for (const [name, properties] of Object.entries(KINDS)) {
        const bucket = node.db.json(name, { timeout: "1m" });
        if (isFirst && name !== "plain") await bucket.configure(properties);
        assert.deepEqual(await collect(bucket.keys()), []);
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

test("a node ends with its program", async () => {
  const program = `
    const { TestNode } = await import("starling-client/testing");
    console.log((await TestNode.start(process.env.CLUSTER_BINARY)).url);`;
  const { stdout } = await run("node", ["--input-type=module", "-e", program], { cwd: PACKAGE });
  await assert.rejects(fetch(stdout.trim()));
});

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
