"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.writeJson = writeJson;
exports.readJson = readJson;
exports.keepIntegers = keepIntegers;
function writeJson(value) {
    return write(value, "the value", []);
}
function write(value, path, outer) {
    switch (typeof value) {
        case "string":
            return JSON.stringify(value);
        case "boolean":
            return String(value);
        case "number":
            return writeNumber(value, path);
        case "object":
            if (value === null)
                return "null";
            break;
        case "undefined":
            throw new TypeError(`${path} is undefined: leave it out, or use null`);
        default:
            throw new TypeError(`${path} is a ${typeof value}, which JSON can't hold`);
    }
    if (outer.includes(value))
        throw new TypeError(`${path} contains itself`);
    const inner = [...outer, value];
    if (Array.isArray(value)) {
        const items = Array.from(value, (item, index) => write(item, `${path}[${index}]`, inner));
        return `[${items.join(",")}]`;
    }
    checkPlain(value, path);
    const fields = Object.entries(value)
        .filter(([, field]) => field !== undefined)
        .map(([name, field]) => `${JSON.stringify(name)}:${write(field, `${path}.${name}`, inner)}`);
    return `{${fields.join(",")}}`;
}
function writeNumber(value, path) {
    if (!Number.isFinite(value)) {
        throw new TypeError(`${path} is ${value}, which JSON can't hold`);
    }
    const text = Object.is(value, -0) ? "-0" : String(value);
    if (Number.isInteger(value) && !Number.isSafeInteger(value) && !text.includes("e")) {
        throw new TypeError(`${path} is an integer beyond 2^53, of which JavaScript has lost digits: use a text`);
    }
    return text;
}
function checkPlain(value, path) {
    const prototype = Object.getPrototypeOf(value);
    if (prototype === null || Object.getPrototypeOf(prototype) === null)
        return;
    const name = value.constructor.name;
    throw new TypeError(`${path} is a ${name}, which JSON can't hold: turn it into a text, or a plain object`);
}
const MAYBE_ROUNDED = new RegExp(`${"[0-9.]".repeat(16)}|[eE][+-]?[0-9]{3}`);
function readJson(text) {
    const value = JSON.parse(text);
    if (MAYBE_ROUNDED.test(text))
        checkNumbers(text);
    return value;
}
function checkNumbers(text) {
    const tokens = /"|-?\d[\d.eE+-]*/g;
    for (let match = tokens.exec(text); match; match = tokens.exec(text)) {
        const [token] = match;
        if (token === '"') {
            tokens.lastIndex = endOfString(text, match.index);
        }
        else if (MAYBE_ROUNDED.test(token) && isRounded(token)) {
            throw new TypeError(`JavaScript has no number ${token}, only one near it; db.text reads its digits`);
        }
    }
}
function isRounded(number) {
    const value = Number(number);
    if (!/[.eE]/.test(number))
        return !Number.isSafeInteger(value);
    if (!Number.isFinite(value))
        return true;
    const shortest = String(value);
    if (number === shortest)
        return false;
    const digits = significantDigits(number);
    return digits !== significantDigits(shortest) && digits !== seventeenDigits(value);
}
function seventeenDigits(value) {
    const exact = significantDigits(value.toExponential(100));
    const isTieDown = /^\d{16}[02468]5$/.test(exact);
    return significantDigits(isTieDown ? exact.slice(0, -1) : value.toExponential(16));
}
function significantDigits(number) {
    const digits = number.replace(/[eE].*|[-.]/g, "");
    return /[1-9](\d*[1-9])?/.exec(digits)?.[0] ?? "";
}
function endOfString(text, start) {
    let at = start + 1;
    while (text.charAt(at) !== '"')
        at += text.charAt(at) === "\\" ? 2 : 1;
    return at + 1;
}
function keepIntegers(_, value, context) {
    if (typeof value !== "number" || Number.isSafeInteger(value))
        return value;
    const source = context?.source ?? "";
    return /^-?\d+$/.test(source) ? BigInt(source) : value;
}
