"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.isFetchBuiltIn = isFetchBuiltIn;
exports.hasDefaultDispatcher = hasDefaultDispatcher;
const DISPATCHER = Symbol.for("undici.globalDispatcher.2");
function isFetchBuiltIn() {
    return String(globalThis.fetch).includes("internal/deps/undici");
}
function hasDefaultDispatcher(globals) {
    const dispatcher = globals[DISPATCHER];
    if (dispatcher === undefined)
        return Object.isExtensible(globals);
    return isPlainAgent(Object(dispatcher)) && hasDefaultOptions(dispatcher);
}
function isPlainAgent(agent) {
    if (agent.constructor?.name !== "Agent")
        return false;
    const base = Object.getPrototypeOf(agent.constructor);
    const isIntercepted = agent.dispatch !== base.prototype?.dispatch;
    return base.name === "DispatcherBase" && !isIntercepted && agent.eventNames().length === 0;
}
function hasDefaultOptions(agent) {
    const symbols = Object.getOwnPropertySymbols(agent);
    const field = (name) => {
        const symbol = symbols.find(({ description }) => description === name);
        return symbol && agent[symbol];
    };
    const options = field("options");
    if (!options || field("factory")?.name !== "defaultFactory")
        return false;
    return Object.values(options).every((value) => value === undefined || value === Number.POSITIVE_INFINITY);
}
