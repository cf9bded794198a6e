// Formats numbers, times, sizes and lists.

const NUMBERS = new Intl.NumberFormat("en");
const UNITS = ["B", "kB", "MB", "GB", "TB", "PB"];

/** @param {number} value */
export function number(value) {
  return NUMBERS.format(value);
}

/**
 * A number with its noun: `1 write`, `2 writes`.
 * @param {number} value
 * @param {string} noun
 */
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** @param {number} seconds */
export function span(seconds) {
  if (seconds < 90) return `${Math.max(1, Math.round(seconds))} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 36 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/** @param {number} bytes */
export function size(bytes) {
  let unit = 0;
  while (bytes >= 999.5 && unit < UNITS.length - 1) {
    bytes /= 1000;
    unit += 1;
  }
  return `${rounded(bytes)} ${UNITS[unit]}`;
}

/**
 * A few digits are enough: `0.84`, `7.3`, `121`.
 * @param {number} value
 */
export function rounded(value) {
  return number(value >= 100 ? Math.round(value) : Number(value < 0.1 ? value.toFixed(2) : value.toPrecision(2)));
}

/**
 * `a, b and c`.
 * @param {string[]} names
 */
export function list(names) {
  if (names.length < 2) return names.join("");
  return `${names.slice(0, -1).join(", ")} and ${names[names.length - 1]}`;
}

/**
 * The time of day, with the date unless it is today.
 * @param {string | number} moment RFC 3339, or in ms since 1970
 */
export function clock(moment) {
  const date = new Date(moment);
  const time = date.toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday
    ? time
    : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short", year: "numeric" })}, ${time}`;
}

/**
 * The URL of another node's page. While a cluster moves to TLS, only some nodes use it.
 * @param {{http: string | null, tls?: boolean | null}} node
 */
export function pageOf({ http, tls }) {
  const scheme = typeof tls === "boolean" ? (tls ? "https:" : "http:") : location.protocol;
  return `${scheme}//${http}/ui`;
}
