// Tells whether the program has configured the `fetch` of Node.js. Neither Node.js nor undici has an API for that, so
// this file inspects the global dispatcher. Anything unexpected counts as configured, which only costs time.
/** The built-in `fetch` reads only this property. The one that ends in `.1` is for older releases of undici. */
const DISPATCHER = Symbol.for("undici.globalDispatcher.2");
/** Whether the global `fetch` is that of Node.js. Mocks, frameworks and other runtimes have their own. */
export function isFetchBuiltIn() {
    return String(globalThis.fetch).includes("internal/deps/undici");
}
/** Whether the dispatcher of a global object has no proxy, interceptor or option. */
export function hasDefaultDispatcher(globals) {
    const dispatcher = globals[DISPATCHER];
    // If the global object is frozen, Node.js keeps the dispatcher out of sight.
    if (dispatcher === undefined)
        return Object.isExtensible(globals);
    return isPlainAgent(Object(dispatcher)) && hasDefaultOptions(dispatcher);
}
function isPlainAgent(agent) {
    if (agent.constructor?.name !== "Agent")
        return false;
    const base = Object.getPrototypeOf(agent.constructor);
    // `compose` returns a proxy of the agent, which differs only in `dispatch`.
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
    // `maxOrigins` is infinite by default.
    return Object.values(options).every((value) => value === undefined || value === Number.POSITIVE_INFINITY);
}
