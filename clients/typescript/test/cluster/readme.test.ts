// The examples of the README are compiled and run, and print what stands below them.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Cluster } from "../support/cluster.ts";
import { PACKAGE, Project, read } from "../support/project.ts";

/** The browser globals that Node.js lacks. */
const PAGE = (url: string) => `
const output = {};
globalThis.location = { href: ${JSON.stringify(`${url}/shop`)} };
globalThis.document = { querySelector: () => output };
process.on("exit", () => console.log(output.value));
`;

interface Block {
  readonly language: string;
  readonly text: string;
}

let cluster: Cluster;
let project: Project;
let blocks: Block[];

before(async () => {
  cluster = await Cluster.start();
  project = await Project.with(PACKAGE);
  await project.link("zod");
  const readme = await read("README.md");
  const found = readme.matchAll(/^```(\w+)\n(.*?)^```$/gms);
  blocks = Array.from(found, ([, language = "", text = ""]) => ({ language, text }));
});
after(async () => {
  await project.remove();
  await cluster.stop();
});

/** The examples in a language as one program, and what it has to print. */
function program(language: string): { readonly text: string; readonly output: string } {
  const isOne = (index: number) => blocks[index]?.language === language;
  const text = blocks.filter((_, index) => isOne(index)).map((block) => block.text);
  const output = blocks.filter((block, index) => block.language === "text" && isOne(index - 1));
  const urls = /http:\/\/localhost:70([789])0/g;
  return {
    text: text.join("\n").replace(urls, (_, digit) => cluster.urls[Number(digit) - 7] ?? ""),
    output: output.map((block) => block.text).join(""),
  };
}

test("the cart in JavaScript", async () => {
  const { text, output } = program("js");
  assert.equal(await project.run("cart.js", text), output);
  assert.ok(text.trim().split("\n").length <= 15, "a cart takes 15 lines");
});

test("all examples in TypeScript", async () => {
  const { text, output } = program("ts");
  assert.equal(await project.run("examples.ts", text), output);
});

test("the page", async () => {
  const [, script = ""] = /<script type="module">(.*?)<\/script>/s.exec(program("html").text) ?? [];
  assert.equal(await project.run("page.js", PAGE(cluster.urls[0] ?? "") + script), "2\n");
});
