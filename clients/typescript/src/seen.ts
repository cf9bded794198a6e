// Parses a key's state from a response, without decoding its values.

import { type Attributes, attributesIn } from "./attributes.js";
import { type Answer, describeForeign, isMissing } from "./core/answer.js";
import { Refused } from "./errors.js";
import { keyText } from "./keys.js";

const utf8 = new TextDecoder();
/** Every platform unpacks these. */
const USUAL_ENCODING = /^(|identity|(x-)?gzip|deflate|br)$/i;

/** A key as a node shows it. */
export interface Seen {
  readonly key: string;
  /** The ETag, for conditional writes. */
  readonly etag: string | undefined;
  readonly version: string | undefined;
  readonly expires: string | undefined;
  readonly modified?: string | undefined;
  readonly revision?: number | undefined;
  readonly staleness?: number | undefined;
  /** The attributes of the value, or of the latest sibling. */
  readonly attributes?: Attributes | undefined;
  /** The values that are not deleted, none if the key is missing. */
  readonly values: readonly Stored[];
  /** How many versions there are, with deleted ones. */
  readonly versions: number;
  /** The value's encoding, if the platform may have left its bytes as they are. */
  readonly rareEncoding?: string | undefined;
}

/** A value as it is stored. */
export interface Stored {
  readonly bytes: Uint8Array;
  /** Set where the bytes are still encoded. `fetch` decodes the value of a key that has just one. */
  readonly contentEncoding?: string | null | undefined;
  /** Why the bytes could not be unpacked. */
  readonly fault?: string | undefined;
}

/** One of several versions, in JSON. */
interface Version {
  readonly deleted: boolean;
  readonly modified?: string | null | undefined;
  readonly content_type?: string | null;
  readonly meta?: Attributes["meta"];
  readonly content_encoding?: string | null;
  readonly value: string | null;
}

/** A listed key, and the result of a GET in a batch. */
export interface Listed {
  readonly key?: string;
  readonly key64?: string;
  readonly version?: string | null;
  readonly etag?: string;
  readonly expires?: string | null;
  readonly modified?: string | null;
  readonly revision?: number | null;
  readonly staleness?: number;
  readonly content_encoding?: string | null;
  readonly content_type?: string | null;
  readonly meta?: Attributes["meta"];
  readonly value?: string;
  readonly versions?: readonly Version[];
}

/** A key that has no value. */
export function nothing(key: string, staleness?: number): Seen {
  return {
    key,
    etag: undefined,
    version: undefined,
    expires: undefined,
    staleness,
    values: [],
    versions: 0,
  };
}

/** Parses the response to a GET of one key. */
export function fromAnswer(key: string, answer: Answer): Seen {
  const header = (name: string) => answer.headers.get(name) ?? undefined;
  const revision = header("Starling-Revision");
  const staleness = header("Starling-Staleness");
  const seen = {
    key,
    etag: strong(header("ETag")),
    version: header("Starling-Version"),
    expires: header("Starling-Expires"),
    revision: revision === undefined ? undefined : Number(revision),
    staleness: staleness === undefined ? undefined : Number(staleness),
  };
  if (isMissing(answer)) return Object.assign(seen, { values: [], versions: 0 });
  if (answer.status !== 300) {
    const attributes = attributesIn(answer.headers);
    const modified = header("Last-Modified");
    const encoding = header("Content-Encoding");
    const value = { bytes: answer.body, fault: answer.fault };
    const rareEncoding =
      encoding === undefined || USUAL_ENCODING.test(encoding) ? undefined : encoding;
    return Object.assign(seen, {
      attributes,
      modified,
      values: [value],
      versions: 1,
      rareEncoding,
    });
  }
  const { siblings } = parseJson<{ siblings: readonly Version[] }>(answer);
  return { ...seen, ...contentsOf(siblings), versions: siblings.length };
}

/** Parses an item of a list or a batch. */
export function fromListed(listed: Listed, key = keyOf(listed)): Seen {
  const only = {
    deleted: false,
    modified: listed.modified,
    value: listed.value ?? null,
    content_encoding: listed.content_encoding ?? null,
    content_type: listed.content_type ?? null,
    meta: listed.meta,
  };
  const versions = listed.versions ?? [only];
  const { values, modified, attributes } = contentsOf(versions);
  return {
    key,
    etag: strong(listed.etag),
    version: listed.version ?? undefined,
    expires: listed.expires ?? undefined,
    revision: listed.revision ?? undefined,
    staleness: listed.staleness,
    values,
    modified,
    attributes,
    versions: versions.length,
  };
}

/** The key that a list names. */
export function keyOf(listed: Listed): string {
  return (
    listed.key ?? keyText(Uint8Array.fromBase64(listed.key64 ?? "", { alphabet: "base64url" }))
  );
}

/** The second argument of `JSON.parse`. */
export type Reviver = (name: string, value: unknown) => unknown;

/** Parses a JSON body. A web server may have responded with 200 and an HTML page instead. */
export function parseJson<T>(answer: Answer, reviver?: Reviver): T {
  try {
    return JSON.parse(utf8.decode(answer.body), reviver) as T;
  } catch (cause) {
    const message = `the answer is not JSON: ${describeForeign(answer)}`;
    throw new Refused(message, { status: answer.status, cause });
  }
}

function contentsOf(
  versions: readonly Version[],
): Pick<Seen, "values" | "attributes" | "modified"> {
  const live = versions.filter(({ deleted, value }) => !deleted && value !== null);
  const values = live.map((version) => ({
    bytes: Uint8Array.fromBase64(version.value ?? ""),
    contentEncoding: version.content_encoding,
  }));
  if (live.length === 0) return { values };
  const latest = live.reduce((one, other) =>
    (other.modified ?? "") >= (one.modified ?? "") ? other : one,
  );
  return {
    values,
    modified: latest.modified ?? undefined,
    attributes: { contentType: latest.content_type ?? undefined, meta: latest.meta ?? {} },
  };
}

/** Proxies that compress mark entity tags as weak, which no condition accepts. They name the same versions. */
function strong(etag: string | undefined): string | undefined {
  return etag?.replace(/^W\//, "");
}
