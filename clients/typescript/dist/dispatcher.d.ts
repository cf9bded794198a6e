/** Whether the global `fetch` is that of Node.js. Mocks, frameworks and other runtimes have their own. */
export declare function isFetchBuiltIn(): boolean;
/** Whether the dispatcher of a global object has no proxy, interceptor or option. */
export declare function hasDefaultDispatcher(globals: object): boolean;
