// Small programs of users pass the compiler, or are refused where they are wrong.

import { after, before, test } from "node:test";
import { PACKAGE, Project } from "./support/project.ts";

const TODOS = `
import { Client, type Draft, type Entry } from "starling";

interface Todo { text: string; note?: string }

const db = new Client("http://localhost:7070");
const todos = db.json<Todo>("todos");
`;

const PROGRAMS = {
  "`exists` makes the value known": `
const todo = await todos.get("a");
if (todo.exists) console.log(todo.value.text);
// @ts-expect-error There may be none.
console.log(todo.value.text);

const annotated: Entry<Todo | undefined> = todo;
if (annotated.exists) console.log(annotated.value.text);

await todos.update("a", (draft) => {
  if (draft.exists) draft.value.text = "changed";
  else draft.value = { text: "new" };
});
for await (const { value } of todos.list()) console.log(value.text);
`,
  "`value` gives the value, or `undefined` without a default": `
const todo: Todo | undefined = await todos.value("a");
// @ts-expect-error There may be none.
console.log((await todos.value("a")).text);
const count: number = await db.json("counts", { default: 0 }).value("a");
console.log(todo?.text, count);
`,
  "an optional member may be undefined": `
await todos.put("a", { text: "x", note: undefined });
`,
  "edits give numbers, and the entries of a batch are still entries": `
const views: number = await todos.increment("a", "/views");
const counters = await todos.edit("a", { add: { "/tags": ["new"] }, delete: ["/note"] }, { ttl: "1h" });
// @ts-expect-error Elements come in a list.
await todos.edit("a", { add: { "/tags": "new" } });
const results = await todos.atomic().increment("a", "/views").get("a").commit();
const entries: Entry<Todo | undefined, Todo>[] = results;
const [first, second] = results;
if (second?.exists) console.log(second.value.text);
console.log(views, counters["/views"], first?.counters["/views"], entries);
`,
  "hooks give the bucket its type": `
const days = db.json("days", { decode: (data) => new Date(String(data)), encode: (day) => day.toJSON() });
const day: Date | undefined = await days.value("a");
// @ts-expect-error Values are dates.
await days.put("a", "2026-12-08");
const parse = (data: unknown) => data as Todo[];
const lists = db.json("lists", { default: [], decode: parse, merge: (a, b) => [...a, ...b] });
console.log(day, (await lists.value("a"))[0]?.note);
`,
  "a bound of a list may be undefined, but no bound of an edit": `
const open = { start: undefined, end: undefined, limit: undefined };
await todos.page(undefined, open);
await todos.findPage("by-text", undefined, { ...open, prefix: undefined });
// @ts-expect-error The edit would lose its condition.
await todos.edit("a", { increment: { "/n": 1 }, at_least: { "/n": undefined } });
`,
  "what was written for 0.2.0": `
const first: Entry<Todo | undefined, Todo> = await todos.get("a");
let last = await todos.put("a", first.value ?? { text: "x" });
last = await todos.get("a");
const text: string | undefined = last.value?.text;
const { key, value, exists, siblings, version, expires, etag } = last;
const all: Entry<Todo | undefined, Todo>[] = await todos.getMany(["a", "b"]);
const copy: Entry<number> = { key, value: 1, exists: true, siblings: [1], version, expires, etag };

function describe<T>(entry: Entry<T>): string {
  return entry.exists ? JSON.stringify(entry.value) : "none";
}
const count = (entry: Draft<number>) => entry.value++;

await db.json("counts", { default: 0 }).update("a", count);
await todos.update("a", (draft) => {
  draft.value = { ...draft.value, text: draft.value?.text ?? "" };
  if (draft.value.text === "") draft.delete();
});
await todos.delete("a", { replaces: last });
console.log(text, value, exists, siblings.length, all.map(describe), describe(last), describe(copy));
`,
};

let project: Project;

before(async () => {
  project = await Project.with(PACKAGE);
});
after(() => project.remove());

for (const [name, program] of Object.entries(PROGRAMS)) {
  test(name, () => project.check("program.ts", TODOS + program));
}
