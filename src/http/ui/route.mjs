// The part of the URL after `#`. It holds all navigation state, so that links and the Back button work.
//
//   #users/ada           a key           #users/?index=by-mail&equal0=…  a query
//   #users/?prefix=a     a list          #users/?view=live               changes
//   #?find=ada           a search        #                               the overview
//   #users/?view=new     asks for a name #users/ada?new                   creates the key

import { encodeKey, parseKey } from "./bytes.mjs";

/** @typedef {{bucket: string, key: Uint8Array}} Path */

const BUCKET = /^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/;

/**
 * Parses `bucket/key`. The key may be empty. Returns `null` if the name of the bucket is invalid.
 * @param {string} text
 * @returns {Path | null}
 */
export function parsePath(text) {
  const [bucket, ...rest] = text.split("/");
  return BUCKET.test(bucket) ? { bucket, key: parseKey(rest.join("/")) } : null;
}

export function currentRoute() {
  const [path, ...query] = location.hash.slice(1).split("?");
  return { path: parsePath(path), options: new URLSearchParams(query.join("?")) };
}

/** @param {Path} path */
export const keyLink = ({ bucket, key }) => `#${bucket}/${encodeKey(key)}`;

/**
 * @param {string} bucket
 * @param {Record<string, string> | string[][]} [options] empty ones are left out
 */
export function bucketLink(bucket, options = {}) {
  const query = String(new URLSearchParams([...new URLSearchParams(options)].filter(([, value]) => value)));
  return `#${bucket}/${query && `?${query.replaceAll("%2F", "/")}`}`;
}

/**
 * Opens a link, or loads its view again if it is already open.
 * @param {string} link
 */
export function go(link) {
  if (link === location.hash) dispatchEvent(new Event("hashchange"));
  else location.hash = link;
}
