// Values and keys come back exactly, or are refused.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "starling-client";
import { parseNodes } from "../dist/addresses.js";
import { keyBytes, keyPath, keyText } from "../dist/keys.js";
import { milliseconds } from "../dist/options.js";
import * as codecs from "../dist/values/codec.js";
import { readJson, writeJson } from "../dist/values/json.js";

test("JSON comes back as it was", () => {
  const values = [
    null,
    true,
    "",
    '"\\\u2028 é \ud83d\ude00',
    -0,
    0.1,
    1e300,
    5e-324,
    Number.MAX_SAFE_INTEGER,
    [],
    [[1], { "": [null] }],
    { a: { b: "12345678901234567890" }, "1": 1e21 },
  ];
  for (const value of values) assert.deepEqual(readJson(writeJson(value)), value);
});

test("a value that JSON would change is rejected with its path", () => {
  const itself: unknown[] = [];
  itself.push(itself);
  const refused: [unknown, RegExp][] = [
    [Number.NaN, /the value is NaN/],
    [{ a: [1, Number.POSITIVE_INFINITY] }, /the value\.a\[1\] is Infinity/],
    [{ at: new Date(0) }, /the value\.at is a Date/],
    [new Map(), /is a Map/],
    [2 ** 53, /beyond 2\^53/],
    [-(2 ** 60), /beyond 2\^53/],
    [1n, /is a bigint/],
    [undefined, /is undefined/],
    [new Array(1), /the value\[0\] is undefined/],
    [() => 1, /is a function/],
    [itself, /contains itself/],
  ];
  for (const [value, message] of refused)
    assert.throws(() => writeJson(value), { name: "TypeError", message });
});

test("members that are undefined are left out, as by JSON.stringify", () => {
  const values = [{ text: "x", note: undefined }, { note: undefined }, [{ a: { b: undefined } }]];
  for (const value of values) assert.equal(writeJson(value), JSON.stringify(value));
});

test("numbers that JavaScript would round are refused where they are read", () => {
  for (const text of [
    "9007199254740993",
    "[1,-9007199254740992]",
    '{"a":12345678901234567890}',
    "1e999",
    "1e-400",
    "12345678901234567.89",
    "99999999999999.99",
    "9007199254740993.0",
    "0.100000000000000006",
  ]) {
    assert.throws(() => readJson(text), { name: "TypeError", message: /JavaScript has no number/ });
  }
  const fine = [
    "9007199254740991",
    '"9007199254740993"',
    '{"9007199254740993":"\\"1e999"}',
    "[0.1,1.10,1E2,0e-999,5e-324,0.30000000000000004,1.50000000000000000000]",
    // C's `%.17g`, also with a tie.
    "[0.10000000000000001,-9.9999999999999995e-08,900000000000000.12,900000000000000.38]",
    "1e300",
  ];
  for (const text of fine) assert.deepEqual(readJson(text), JSON.parse(text));
});

test("configure does not send NaN as null, which would reset a property", async () => {
  const db = new Client("http://127.0.0.1:1", { fetch: async () => Response.json({}) });
  await assert.rejects(db.json("b").configure({ n: Number.NaN }), /n is NaN/);
});

test("texts and bytes come back as they were", () => {
  for (const text of ["", "\ufeffwith a mark", "é\0"]) {
    assert.equal(codecs.text.decode(Buffer.from(codecs.text.encode(text) as string)), text);
  }
  assert.throws(() => codecs.text.encode("\ud800"), TypeError);
  assert.throws(() => codecs.text.encode(1 as never), TypeError);
  assert.throws(() => codecs.text.decode(Uint8Array.of(0xff)), TypeError);
  assert.throws(() => codecs.bytes.encode("a" as never), TypeError);
  const bytes = Uint8Array.from({ length: 100_000 }, (_, index) => index % 256);
  const field = JSON.parse(`{${codecs.bytes.field(codecs.bytes.encode(bytes))}}`) as {
    value: string;
  };
  assert.deepEqual(new Uint8Array(Buffer.from(field.value, "base64")), bytes);
});

test("keys go where nothing on the way shortens them", () => {
  const paths: [string | Uint8Array, string][] = [
    ["ada", "/v1/kv/b/ada"],
    ["a/b c+é%?#", "/v1/kv/b/a/b%20c%2B%C3%A9%25%3F%23"],
    ["...", "/v1/kv/b/..."],
    [Uint8Array.of(0, 0xff), "/v1/kv/b/%00%FF"],
    ["a//b", "/v1/kv64/b/YS8vYg"],
    ["a/../b", "/v1/kv64/b/YS8uLi9i"],
    [".", "/v1/kv64/b/Lg"],
    ["/a", "/v1/kv64/b/L2E"],
    ["a/", "/v1/kv64/b/YS8"],
  ];
  for (const [key, path] of paths) assert.equal(keyPath("b", key), path);
  for (const key of ["", "a".repeat(2_049), "\ud800", 1, undefined, null]) {
    assert.throws(() => keyPath("b", key as never), TypeError);
  }
});

test("all bytes can be a key as text", () => {
  const every = Uint8Array.from({ length: 256 }, (_, byte) => byte);
  const samples = [
    every,
    Buffer.from("é\ud83d\ude00"),
    Uint8Array.of(0xe2, 0x82),
    Uint8Array.of(0xed, 0xa0, 0x80),
  ];
  for (const bytes of samples)
    assert.deepEqual(new Uint8Array(keyBytes(keyText(bytes))), new Uint8Array(bytes));
  // As Python has it (PEP 383).
  assert.equal(keyText(Uint8Array.of(0x61, 0xff, 0xc3, 0xa9)), "a\udcffé");
});

test("addresses and times are read as people write them", () => {
  assert.deepEqual(parseNodes("http://a:7070, https://b/db/"), ["http://a:7070", "https://b/db"]);
  for (const wrong of ["", "localhost:7070", "ftp://a", "/", "http://me:pw@a", "http://a?x=1"]) {
    assert.throws(() => parseNodes(wrong), TypeError);
  }
  assert.equal(milliseconds("timeout", "1.5s"), 1_500);
  for (const wrong of ["5", "0s", "s", "5 s", "-1s", 5]) {
    assert.throws(() => milliseconds("timeout", wrong as never), TypeError);
  }
});
