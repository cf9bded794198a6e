// JSON that comes back exactly as it was, or not at all. `JSON.stringify` turns NaN into null and dates into text, and
// `JSON.parse` rounds long integers.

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

/** The value of a JSON text. Throws a `TypeError` where it has a number that JavaScript would change. */
export function readJson(text: string): unknown {
  const value: unknown = JSON.parse(text);
  // Only long numbers and large exponents are in danger; few texts have any.
  if (/\d{16}|[eE]\+?\d{3}/.test(text)) checkNumbers(text);
  return value;
}

function checkNumbers(text: string): void {
  const numbers = /-?\d[\d.eE+-]*/y;
  for (let at = 0; at < text.length;) {
    if (text.charAt(at) === '"') {
      at = endOfString(text, at);
      continue;
    }
    numbers.lastIndex = at;
    const [number] = numbers.exec(text) ?? [];
    if (number !== undefined && isChanged(number)) {
      throw new TypeError(`JavaScript has no number ${number}, only one near it`);
    }
    at += number?.length ?? 1;
  }
}

/** Other languages round fractions as JavaScript does, but keep all digits of integers. */
function isChanged(number: string): boolean {
  const value = Number(number);
  return !Number.isFinite(value) || (/^-?\d+$/.test(number) && !Number.isSafeInteger(value));
}

/** Returns the index after the string that begins at `start`. */
function endOfString(text: string, start: number): number {
  let at = start + 1;
  while (text.charAt(at) !== '"') at += text.charAt(at) === "\\" ? 2 : 1;
  return at + 1;
}
