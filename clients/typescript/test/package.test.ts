// The committed package installs and works.

import assert from "node:assert/strict";
import { cp, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { run } from "./support/cluster.ts";
import { COMPILER, PACKAGE, Project, pack, read } from "./support/project.ts";

const ROOT = join(PACKAGE, "..", "..");
const IN_REPOSITORY = "clients/typescript";

const PROGRAM = `
import { Client, type Entry } from "starling";

const db = new Client("http://localhost:7070");
const entry: Promise<Entry<number>> = db.json("hits", { default: 0 }).get("home", { timeout: "1ms" });
const answer: Promise<Response> = db.request("GET", "/healthz", { signal: AbortSignal.abort(new Error("no")) });
console.log((await Promise.allSettled([entry, answer])).length);
`;

let folder: string;

before(async () => {
  folder = await mkdtemp(join(tmpdir(), "starling-"));
});
after(() => rm(folder, { recursive: true }));

/** All files below a folder, with their texts. */
async function textsIn(root: string): Promise<Record<string, string>> {
  const entries = await readdir(root, { recursive: true, withFileTypes: true });
  const files = entries
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name));
  const texts = await Promise.all(
    files.map(async (file) => [file.slice(root.length), await readFile(file, "utf8")]),
  );
  return Object.fromEntries(texts) as Record<string, string>;
}

/** A repository with the files that a fresh clone has of the package, committed or not. */
async function clone(): Promise<string> {
  const listed = ["ls-files", "--cached", "--others", "--exclude-standard"];
  const { stdout } = await run("git", [...listed, "package.json", IN_REPOSITORY], { cwd: ROOT });
  const copy = join(folder, "clone");
  for (const file of stdout.trim().split("\n")) await cp(join(ROOT, file), join(copy, file));
  const settings = ["user.name=test", "user.email=test@localhost", "commit.gpgsign=false"];
  for (const command of [["init"], ["add", "."], ["commit", "--message", "Copy"]]) {
    await run("git", [...settings.flatMap((one) => ["-c", one]), ...command], { cwd: copy });
  }
  return copy;
}

test("dist is what the source gives", async () => {
  const fresh = join(folder, "dist");
  await run(COMPILER, ["--outDir", fresh], { cwd: PACKAGE });
  const commonjs = ["-p", "tsconfig.commonjs.json", "--outDir", join(fresh, "commonjs")];
  await run(COMPILER, commonjs, { cwd: PACKAGE });
  await writeFile(join(fresh, "commonjs", "package.json"), '{ "type": "commonjs" }\n');
  assert.deepEqual(await textsIn(join(PACKAGE, "dist")), await textsIn(fresh), "run: npm run dist");
});

test("it installs from a clone, an archive and a git address, and has its types", async () => {
  const repository = await clone();
  const copy = join(repository, IN_REPOSITORY);
  for (const source of [copy, await pack(copy, folder), `git+file://${repository}`]) {
    const project = await Project.with(source);
    assert.equal(await project.run("program.ts", PROGRAM), "2\n");
    await project.remove();
  }
});

test("the package at the root of the repository is this one", async () => {
  const own = JSON.parse(await read("package.json"));
  const atRoot = JSON.parse(await read("../../package.json"));
  for (const field of ["name", "version", "license", "type", "sideEffects", "engines"]) {
    assert.deepEqual(atRoot[field], own[field], field);
  }
  for (const field of ["exports", "types"]) {
    const moved = JSON.stringify(own[field]).replaceAll("./dist", `./${IN_REPOSITORY}/dist`);
    assert.deepEqual(atRoot[field], JSON.parse(moved), field);
  }
});

test("the lock file leaves the choice of the registry to whoever installs", async () => {
  assert.doesNotMatch(await read("package-lock.json"), /"resolved"/);
});
