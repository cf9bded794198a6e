// The addresses of nodes, as users write them.

import { shown } from "./options.js";

const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;

/** Reads URLs, in a list or with commas between them. */
export function parseNodes(nodes: string | readonly string[], { hasToken = false } = {}): string[] {
  const texts = typeof nodes === "string" ? nodes.split(",") : [nodes].flat();
  const urls = texts.map((text) => {
    // For example, an unset environment variable.
    if (typeof text !== "string") throw wrong(text);
    return parseNode(text.trim(), hasToken);
  });
  return [...new Set(urls)];
}

function parseNode(text: string, hasToken: boolean): string {
  let url: URL;
  try {
    // In a page, "/" is the server that it came from.
    url = new URL(text, (globalThis as { location?: { href?: string } }).location?.href);
  } catch {
    throw wrong(text);
  }
  if (text === "" || !/^https?:$/.test(url.protocol)) throw wrong(text);
  if (url.username || url.password || url.search || url.hash) {
    throw new TypeError(
      "the address of a node has no user, query or fragment; a token is an option",
    );
  }
  const node = url.origin + url.pathname.replace(/\/+$/, "");
  // A relative address takes the scheme of its page.
  const isPlainByDefault = url.protocol === "http:" && !/^http:\/\//i.test(text);
  if (hasToken && isPlainByDefault && !LOOPBACK.test(url.hostname)) {
    throw new TypeError(
      `the token would travel unencrypted to ${shown(text)}: use https, or write the address out as ${node}`,
    );
  }
  return node;
}

function wrong(text: unknown): TypeError {
  const remedy =
    typeof text === "string"
      ? "write https://HOST:PORT, or http://HOST:PORT to send data and tokens unencrypted"
      : 'write it as in new Client("http://localhost:7070", { token })';
  return new TypeError(`${shown(text)} is not a node's address: ${remedy}`);
}
