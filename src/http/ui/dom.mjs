// Builds elements and updates them in place. Strings always become text nodes, never HTML.

/** @typedef {Element | string | number | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: Event) => unknown)>} Attributes */

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "path", "rect"]);

/**
 * Makes an element. `true` gives an empty attribute, and `false` or `null` none. Only `onclick` takes a function.
 * @param {string} tag
 * @param {Attributes} [attributes]
 * @param {...(Child | Child[])} children
 * @returns {Element}
 */
export function make(tag, attributes = {}, ...children) {
  const element = SVG_TAGS.has(tag) ? document.createElementNS(SVG, tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.onclick = value;
    else if (value !== false && value !== null && value !== undefined) {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
  element.append(...nodesOf(children));
  return element;
}

/**
 * @param {(Child | Child[])[]} children
 * @returns {ChildNode[]}
 */
function nodesOf(children) {
  const shown = children.flat().filter((child) => child !== false && child !== null && child !== undefined);
  return shown.map((child) => (child instanceof Element ? child : document.createTextNode(String(child))));
}

/**
 * Formats a sentence: text in backticks becomes code, and names of nodes don't wrap at their hyphens.
 * @param {string} text
 */
export function prose(text) {
  const parts = text.split(/(`[^`]+`|[\w.]+-[\w.-]*\w[,.:;)]*)/);
  const shown = parts.map((part, index) => {
    if (index % 2 === 0) return part;
    return part.startsWith("`")
      ? make("code", { class: "name" }, part.slice(1, -1))
      : make("span", { class: "name" }, part);
  });
  return shown.filter((part) => part !== "");
}

/**
 * The element of the page with this id.
 * @param {string} id
 * @returns {HTMLElement}
 */
export function at(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`page.html has no element #${id}`);
  return element;
}

/**
 * Gives an element these children. Existing nodes are reused, which keeps the focus and the selection, and stops
 * screen readers from repeating them. A `data-key` identifies a child that may move.
 * @param {Element} parent
 * @param {...(Child | Child[])} children
 */
export function fill(parent, ...children) {
  const focused = document.activeElement;
  update(parent, nodesOf(children));
  if (focused instanceof HTMLElement && focused !== document.activeElement && parent.contains(focused)) {
    focused.focus({ preventScroll: true });
  }
}

/**
 * @param {Element} parent
 * @param {ChildNode[]} wanted
 */
function update(parent, wanted) {
  /** @type {Map<string, Element>} */
  const keyed = new Map();
  for (const child of parent.children) {
    const key = keyOf(child);
    if (key) keyed.set(key, child);
  }
  /** @type {ChildNode | null} */
  let place = parent.firstChild;
  for (const next of wanted) {
    const key = keyOf(next);
    const there = key ? keyed.get(key) : place;
    if (there && isLike(there, next)) {
      if (there === place) place = place.nextSibling;
      else parent.insertBefore(there, place);
      adopt(there, next);
    } else {
      parent.insertBefore(next, place);
    }
  }
  while (place) {
    const after = place.nextSibling;
    place.remove();
    place = after;
  }
}

/** @param {Node} node */
function keyOf(node) {
  return node instanceof Element ? node.getAttribute("data-key") : null;
}

/**
 * @param {Node} there
 * @param {Node} next
 */
function isLike(there, next) {
  return there.nodeName === next.nodeName && keyOf(there) === keyOf(next);
}

/**
 * Makes a node equal to another of its kind.
 * @param {ChildNode} there
 * @param {ChildNode} next
 */
function adopt(there, next) {
  if (!(there instanceof Element && next instanceof Element)) {
    if (there.nodeValue !== next.nodeValue) there.nodeValue = next.nodeValue;
    return;
  }
  for (const { name } of [...there.attributes]) {
    // The user decides whether a `details` element is open.
    if (!next.hasAttribute(name) && name !== "open") there.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (there.getAttribute(name) !== value) there.setAttribute(name, value);
  }
  if (there instanceof HTMLElement && next instanceof HTMLElement) there.onclick = next.onclick;
  update(there, [...next.childNodes]);
}

const NOTICE_MS = 8000;
let noticed = 0;

/**
 * Shows a message for a few seconds.
 * @param {string} text
 */
export function notice(text) {
  at("told").textContent = text;
  clearTimeout(noticed);
  noticed = setTimeout(() => notice(""), NOTICE_MS);
}

/** Each state has its own outline and mark, so that colour is never the only difference. */
const SHAPES = {
  ok: ["M12 1a11 11 0 1 0 0 22 11 11 0 0 0 0-22z", "m7 12.5 3.5 3.5L17 9"],
  info: [
    "M6 1h12a5 5 0 0 1 5 5v12a5 5 0 0 1-5 5H6a5 5 0 0 1-5-5V6a5 5 0 0 1 5-5z",
    "M6.5 12h11m-4-4.5 4.5 4.5-4.5 4.5",
  ],
  warn: ["M12 1.5 23.5 22H.5z", "M12 9v5.5m0 3.5v.1"],
  bad: ["M7.5 1h9L23 7.5v9L16.5 23h-9L1 16.5v-9z", "m8 8 8 8m0-8-8 8"],
  unknown: ["M12 .5 23.5 12 12 23.5.5 12z", "M9.5 9.5a2.5 2.5 0 1 1 3.5 2.3q-1 .5-1 1.700m0 3v.1"],
};

/** @typedef {keyof typeof SHAPES} Kind */

/**
 * Maps a severity to a shape. Later releases may add severities.
 * @param {string} name
 * @returns {Kind}
 */
export function kindOf(name) {
  return name in SHAPES ? /** @type {Kind} */ (name) : "unknown";
}

/**
 * An icon. Screen readers skip it, so the text beside it must give the state too.
 * @param {Kind} kind
 */
export function sign(kind) {
  const [outline, mark] = SHAPES[kind];
  return make(
    "svg",
    { class: `sign ${kind}`, viewBox: "0 0 24 24", "aria-hidden": "true" },
    make("path", { d: outline }),
    make("path", { class: "mark", d: mark }),
  );
}
