// Keyv's own tests for stores. Its compression suite is left out, because that tests compressors.

import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import Keyv from "keyv";
import { KeyvStore } from "starling/keyv";
import * as vitest from "vitest";
import { db } from "./support.js";

// Some tests don't await their writes, which would then land in the next test.
let bucket;
vitest.beforeEach(() => {
  bucket = `suite-${crypto.randomUUID()}`;
});
const store = () => new KeyvStore(db, { bucket });

// One test reads a value that lives for one second, which a stalled machine can miss.
vitest.describe("API, values and namespaces", () => {
  const it = (name, run) =>
    vitest.it(name, { retry: name.includes("value that expires") ? 2 : 0 }, run);
  keyvTestSuite({ ...vitest, it }, Keyv, store);
});
vitest.describe("iterator", () => keyvIteratorTests(vitest, Keyv, store));
