// Parses a key's state from a response, without decoding its values.
import { attributesIn } from "./attributes.js";
import { describeForeign, isMissing } from "./core/answer.js";
import { Refused } from "./errors.js";
import { keyText } from "./keys.js";
const utf8 = new TextDecoder();
/** Every platform unpacks these. */
const USUAL_ENCODING = /^(|identity|(x-)?gzip|deflate|br)$/i;
/** A key that has no value. */
export function nothing(key, staleness) {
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
export function fromAnswer(key, answer) {
    const header = (name) => answer.headers.get(name) ?? undefined;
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
    if (isMissing(answer))
        return Object.assign(seen, { values: [], versions: 0 });
    if (answer.status !== 300) {
        const attributes = attributesIn(answer.headers);
        const modified = header("Last-Modified");
        const encoding = header("Content-Encoding");
        const value = { bytes: answer.body, fault: answer.fault };
        const rareEncoding = encoding === undefined || USUAL_ENCODING.test(encoding) ? undefined : encoding;
        return Object.assign(seen, {
            attributes,
            modified,
            values: [value],
            versions: 1,
            rareEncoding,
        });
    }
    const { siblings } = parseJson(answer);
    return { ...seen, ...contentsOf(siblings), versions: siblings.length };
}
/** Parses an item of a list or a batch. */
export function fromListed(listed, key = keyOf(listed)) {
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
export function keyOf(listed) {
    return (listed.key ?? keyText(Uint8Array.fromBase64(listed.key64 ?? "", { alphabet: "base64url" })));
}
/** Parses a JSON body. A web server may have responded with 200 and an HTML page instead. */
export function parseJson(answer, reviver) {
    try {
        return JSON.parse(utf8.decode(answer.body), reviver);
    }
    catch (cause) {
        const message = `the answer is not JSON: ${describeForeign(answer)}`;
        throw new Refused(message, { status: answer.status, cause });
    }
}
function contentsOf(versions) {
    const live = versions.filter(({ deleted, value }) => !deleted && value !== null);
    const values = live.map((version) => ({
        bytes: Uint8Array.fromBase64(version.value ?? ""),
        contentEncoding: version.content_encoding,
    }));
    if (live.length === 0)
        return { values };
    const latest = live.reduce((one, other) => (other.modified ?? "") >= (one.modified ?? "") ? other : one);
    return {
        values,
        modified: latest.modified ?? undefined,
        attributes: { contentType: latest.content_type ?? undefined, meta: latest.meta ?? {} },
    };
}
/** Proxies that compress mark entity tags as weak, which no condition accepts. They name the same versions. */
function strong(etag) {
    return etag?.replace(/^W\//, "");
}
