// Counts all results of a list or a query, of which the page shows only the first ones.

import { ask, describe, patiently } from "./api.mjs";
import { catalog } from "./catalog.mjs";
import { fill, make } from "./dom.mjs";
import { button } from "./widgets.mjs";
import { count } from "./words.mjs";

/**
 * Counts one page at once, and the others after a click. Under a bucket's rate limit, it counts nothing before the click, because
 * each key would use up the rate of applications.
 * @param {string} bucket
 * @param {string} url of a list or a query, with a query string
 * @param {AbortSignal} signal
 */
export function totalView(bucket, url, signal) {
  const text = make("span", { role: "status" });
  const action = make("span");
  // A query counts a key once for each matching term.
  const noun = url.startsWith("v1/index/") ? "result" : "key";
  let total = 0;
  let cursor = "";

  /** @param {number} mostPages */
  async function countOn(mostPages) {
    fill(action);
    try {
      for (let pages = 0; pages < mostPages; pages += 1) {
        const page = await patiently(() => ask(`${url}&count=true&cursor=${encodeURIComponent(cursor)}`, { signal }));
        total += page.count;
        cursor = page.next;
        if (!cursor) return fill(text, `${count(total, noun)} in all.`);
        fill(text, `At least ${count(total, noun)} in all. `);
      }
    } catch (error) {
      fill(text, `Counting has stopped at ${count(total, noun)}. ${describe(error)} `);
    }
    fill(
      action,
      button("Count all", () => countOn(Infinity)),
    );
  }

  countOn(catalog.buckets.get(bucket)?.limits?.requests_per_second ? 0 : 1);
  return [text, action];
}
