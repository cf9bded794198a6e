// JSON that comes back exactly as it was, or not at all. `JSON.stringify` turns NaN into null and dates into text, and
// `JSON.parse` rounds long numbers.

/** The JSON of a value. Throws a `TypeError` that names the part which JSON can't hold. */
export function writeJson(value: unknown): string {
  return write(value, "the value", []);
}

function write(value: unknown, path: string, outer: object[]): string {
  switch (typeof value) {
    case "string":
      return JSON.stringify(value);
    case "boolean":
      return String(value);
    case "number":
      return writeNumber(value, path);
    case "object":
      if (value === null) return "null";
      break;
    case "undefined":
      throw new TypeError(`${path} is undefined: leave it out, or use null`);
    default:
      throw new TypeError(`${path} is a ${typeof value}, which JSON can't hold`);
  }
  if (outer.includes(value)) throw new TypeError(`${path} contains itself`);
  const inner = [...outer, value];
  if (Array.isArray(value)) {
    const items = Array.from(value, (item, index) => write(item, `${path}[${index}]`, inner));
    return `[${items.join(",")}]`;
  }
  checkPlain(value, path);
  // An optional member may be there and `undefined`: to TypeScript that is the same as left out.
  const fields = Object.entries(value)
    .filter(([, field]) => field !== undefined)
    .map(([name, field]) => `${JSON.stringify(name)}:${write(field, `${path}.${name}`, inner)}`);
  return `{${fields.join(",")}}`;
}

function writeNumber(value: number, path: string): string {
  if (!Number.isFinite(value)) {
    throw new TypeError(`${path} is ${value}, which JSON can't hold`);
  }
  const text = Object.is(value, -0) ? "-0" : String(value);
  // All parsers read a number with an exponent as a float, so it round-trips.
  if (Number.isInteger(value) && !Number.isSafeInteger(value) && !text.includes("e")) {
    throw new TypeError(
      `${path} is an integer beyond 2^53, of which JavaScript has lost digits: use a text`,
    );
  }
  return text;
}

/** Rejects class instances, which would come back as plain objects. */
function checkPlain(value: object, path: string): void {
  const prototype: unknown = Object.getPrototypeOf(value);
  // An object of another window or context has another `Object.prototype`.
  if (prototype === null || Object.getPrototypeOf(prototype) === null) return;
  const name = value.constructor.name;
  throw new TypeError(
    `${path} is a ${name}, which JSON can't hold: turn it into a text, or a plain object`,
  );
}

/** Only long numbers and large exponents are in danger; few texts have any. V8 finds `[0-9.]{16}` several times more slowly. */
const MAYBE_ROUNDED = new RegExp(`${"[0-9.]".repeat(16)}|[eE][+-]?[0-9]{3}`);

/** The value of a JSON text. Throws a `TypeError` where it has a number that JavaScript would change. */
export function readJson(text: string): unknown {
  const value: unknown = JSON.parse(text);
  if (MAYBE_ROUNDED.test(text)) checkNumbers(text);
  return value;
}

function checkNumbers(text: string): void {
  const tokens = /"|-?\d[\d.eE+-]*/g;
  for (let match = tokens.exec(text); match; match = tokens.exec(text)) {
    const [token] = match;
    if (token === '"') {
      tokens.lastIndex = endOfString(text, match.index);
    } else if (MAYBE_ROUNDED.test(token) && isRounded(token)) {
      throw new TypeError(
        `JavaScript has no number ${token}, only one near it; db.text reads its digits`,
      );
    }
  }
}

function isRounded(number: string): boolean {
  const value = Number(number);
  // Other languages keep all digits of integers.
  if (!/[.eE]/.test(number)) return !Number.isSafeInteger(value);
  if (!Number.isFinite(value)) return true;
  const shortest = String(value);
  if (number === shortest) return false;
  // The digits are enough to compare a number with its nearest float.
  const digits = significantDigits(number);
  return digits !== significantDigits(shortest) && digits !== seventeenDigits(value);
}

/** The digits of C's `%.17g`, which writes 0.1 as 0.10000000000000001. */
function seventeenDigits(value: number): string {
  const exact = significantDigits(value.toExponential(100));
  // C rounds a tie to an even digit, and JavaScript rounds it up.
  const isTieDown = /^\d{16}[02468]5$/.test(exact);
  return significantDigits(isTieDown ? exact.slice(0, -1) : value.toExponential(16));
}

function significantDigits(number: string): string {
  const digits = number.replace(/[eE].*|[-.]/g, "");
  return /[1-9](\d*[1-9])?/.exec(digits)?.[0] ?? "";
}

/** Returns the index after the string that begins at `start`. */
function endOfString(text: string, start: number): number {
  let at = start + 1;
  while (text.charAt(at) !== '"') at += text.charAt(at) === "\\" ? 2 : 1;
  return at + 1;
}

/** A reviver for `JSON.parse` that turns the integers beyond 2^53 into bigints. */
export function keepIntegers(_: string, value: unknown, context?: { source?: string }): unknown {
  if (typeof value !== "number" || Number.isSafeInteger(value)) return value;
  const source = context?.source ?? "";
  return /^-?\d+$/.test(source) ? BigInt(source) : value;
}
