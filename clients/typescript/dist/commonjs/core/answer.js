"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.INDEX_BUILDING = exports.HAS_SIBLINGS = exports.NOT_UNIQUE = void 0;
exports.isForNow = isForNow;
exports.isSuccess = isSuccess;
exports.judge = judge;
exports.judgeError = judgeError;
exports.isMissing = isMissing;
exports.isAboutStoredData = isAboutStoredData;
exports.failedField = failedField;
exports.retryAfterMs = retryAfterMs;
exports.describeForeign = describeForeign;
exports.NOT_UNIQUE = "not-unique";
exports.HAS_SIBLINGS = "has-siblings";
exports.INDEX_BUILDING = "index-building";
const TRIED_AGAIN = new Set([408, 429, 500, 502, 503, 504, 507]);
const BUSY = new Set(["overloaded", "not-ready", "too-many-connections"]);
const MOST_CHARACTERS = 200;
const MOST_BYTES = 1_000;
function isForNow(status) {
    return TRIED_AGAIN.has(status);
}
function isSuccess(answer) {
    const { status } = answer;
    return (status >= 200 && status <= 300) || status === 304 || isMissing(answer);
}
function judge(answer) {
    return isSuccess(answer) ? { kind: "done" } : judgeError(answer);
}
function judgeError(answer) {
    const { status } = answer;
    const problem = problemOf(answer);
    const isInDoubt = problem ? problem.maybe_applied === true : status >= 500;
    const failure = {
        status,
        code: problem?.code,
        requestId: problem?.request_id ?? answer.headers.get("Starling-Request-Id") ?? undefined,
        maybeApplied: isInDoubt,
    };
    const text = describe(answer, problem);
    if (status === 412)
        return { kind: "conflict", text, failure };
    if (problem?.code === exports.NOT_UNIQUE) {
        return { kind: "not-unique", text, failure, index: problem.index ?? "" };
    }
    if (!isForNow(status))
        return { kind: "refused", text, failure };
    return {
        kind: "refusal",
        isInDoubt,
        retryAfterMs: retryAfterMs(answer),
        isBusy: BUSY.has(problem?.code ?? ""),
        text,
        failure,
    };
}
function isMissing({ status, headers }) {
    return status === 404 && headers.get("Starling-Error") === "not-found";
}
function isAboutStoredData(answer) {
    const code = answer.headers.get("Starling-Error");
    return answer.status === 412 || isMissing(answer) || code === exports.NOT_UNIQUE || code === exports.HAS_SIBLINGS;
}
function failedField(answer) {
    return problemOf(answer)?.field;
}
function retryAfterMs({ headers }) {
    const text = headers.get("Retry-After")?.trim() ?? "";
    return /^\d+$/.test(text) ? Number(text) * 1_000 : undefined;
}
function problemOf({ status, headers, body }) {
    const code = headers.get("Starling-Error");
    if (code === null)
        return undefined;
    const isProblem = headers.get("Content-Type")?.startsWith("application/problem+json") === true;
    if (!isProblem || body.length === 0)
        return { code, maybe_applied: status >= 500 };
    try {
        const problem = JSON.parse(new TextDecoder().decode(body));
        return typeof problem === "object" && problem !== null ? problem : undefined;
    }
    catch {
        return undefined;
    }
}
function describe(answer, problem) {
    const { status } = answer;
    if (problem)
        return `${status} ${problem.code ?? ""}: ${problem.detail ?? "no reason is given"}`;
    if (status === 0 || (status >= 300 && status < 400)) {
        return `${status || "a redirect"}, which is not followed: name the address that it leads to`;
    }
    return describeForeign(answer);
}
function describeForeign(answer) {
    const said = plainText(answer);
    if (said === "") {
        return `${answer.status}, which is not from a node of Starling; is there a proxy, or another server?`;
    }
    return `${answer.status} "${said}", which is not from Starling's API; is the address right, or is there a proxy?`;
}
function plainText({ headers, body }) {
    if (!/^text\/plain\b/i.test(headers.get("Content-Type") ?? "text/plain"))
        return "";
    const text = new TextDecoder().decode(body.subarray(0, MOST_BYTES));
    const line = text.replace(/[\s\p{Cc}\p{Cf}]+/gu, " ").trim();
    if (line.startsWith("<"))
        return "";
    const characters = [...line];
    if (characters.length <= MOST_CHARACTERS)
        return line;
    return `${characters.slice(0, MOST_CHARACTERS).join("")}…`;
}
