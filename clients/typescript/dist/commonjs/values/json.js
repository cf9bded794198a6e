"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.writeJson = writeJson;
exports.readJson = readJson;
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
function readJson(text) {
    const value = JSON.parse(text);
    if (/\d{16}|[eE]\+?\d{3}/.test(text))
        checkNumbers(text);
    return value;
}
function checkNumbers(text) {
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
function isChanged(number) {
    const value = Number(number);
    return !Number.isFinite(value) || (/^-?\d+$/.test(number) && !Number.isSafeInteger(value));
}
function endOfString(text, start) {
    let at = start + 1;
    while (text.charAt(at) !== '"')
        at += text.charAt(at) === "\\" ? 2 : 1;
    return at + 1;
}
