// Beyond loopback, a token travels unencrypted only if `http://` is written out.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Client } from "starling-client";

const token = "secret";

function openPage(t: TestContext, href: string): void {
  Object.assign(globalThis, { location: { href } });
  t.after(() => Reflect.deleteProperty(globalThis, "location"));
}

test("an address without a scheme is refused with both remedies", () => {
  for (const nodes of ["db-1:7070", "10.0.0.1:7070", "//db-1", "https://db-1:7070,db-2:7070"]) {
    assert.throws(() => new Client(nodes, { token }), /write https:..HOST:PORT, or http:..HOST/);
  }
});

test("a page without TLS sends a token only to an address that is written out", (t) => {
  openPage(t, "http://shop.example/cart");
  assert.throws(() => new Client("/", { token }), /out as http:..shop.example$/);
  assert.throws(() => new Client("//db-1:7070", { token }), /out as http:..db-1:7070$/);
  assert.throws(() => new Client("//127.0.0.1.example", { token }), /unencrypted/);
  assert.ok(new Client("http://shop.example", { token }));
  assert.ok(new Client("/"));
});

for (const page of [
  "https://shop.example",
  "http://localhost:3000",
  "http://127.0.0.1",
  "http://[::1]",
]) {
  test(`a page of ${page} may send a token to its own server`, (t) => {
    openPage(t, page);
    assert.ok(new Client("/", { token }));
  });
}
