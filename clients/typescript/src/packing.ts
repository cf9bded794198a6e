// Values that are stored with a `Content-Encoding`. Only the response to a GET of one value is unpacked on its way.

import type { Seen, Stored } from "./seen.js";
import { messageOf } from "./values/codec.js";

/** A small value can unpack to gigabytes. */
const MOST_UNPACKED_BYTES = 64 * 2 ** 20;
const GZIP = /^(x-)?gzip$/i;

/** Unpacks the gzipped values of a key. A value that can't be unpacked gets a `fault`. */
export function unpacked(seen: Seen): Seen | Promise<Seen> {
  if (!seen.values.some(isGzipped)) return seen;
  return Promise.all(seen.values.map(unpack)).then((values) => ({ ...seen, values }));
}

/** As `unpacked`, for one key after the other. */
export async function allUnpacked(all: readonly Seen[]): Promise<Seen[]> {
  const done: Seen[] = [];
  for (const seen of all) done.push(seen.values.some(isGzipped) ? await unpacked(seen) : seen);
  return done;
}

function isGzipped({ contentEncoding }: Stored): boolean {
  return GZIP.test(contentEncoding ?? "");
}

async function unpack(stored: Stored): Promise<Stored> {
  if (!isGzipped(stored)) return stored;
  const packed = new Blob([stored.bytes as Uint8Array<ArrayBuffer>]).stream();
  const reader = packed.pipeThrough(new DecompressionStream("gzip")).getReader();
  const parts: Uint8Array<ArrayBuffer>[] = [];
  let bytes = 0;
  try {
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      bytes += part.value.length;
      if (bytes > MOST_UNPACKED_BYTES) {
        await reader.cancel();
        return { ...stored, fault: "it unpacks to more than 64 MiB" };
      }
      parts.push(part.value);
    }
  } catch (error) {
    return { ...stored, fault: `it is not valid gzip (${messageOf(error)})` };
  }
  return { bytes: new Uint8Array(await new Blob(parts).arrayBuffer()) };
}
