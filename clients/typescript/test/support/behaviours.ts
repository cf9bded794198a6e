// Plays behaviours as clients/behaviours/README.md describes them.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import type { Atomic, Bucket, Client, Duration, Edit, Entry } from "starling-client";
import {
  Conflict,
  InvalidValue,
  NotUnique,
  Siblings,
  SomeFailed,
  StarlingError,
} from "starling-client";
import { keyBytes } from "../../dist/keys.js";
import { type Change, change, greatest } from "./functions.ts";
import { difference, type Names } from "./matching.ts";
import type { ScriptedAnswer } from "./servers.ts";

/** An expected request, and its scripted response. */
export interface Exchange {
  readonly node?: number;
  readonly request?: Record<string, unknown>;
  readonly answer: ScriptedAnswer;
}

/** The options of clients and buckets. Times are in seconds. */
interface Settings extends Record<string, unknown> {
  readonly timeout?: number;
  readonly max_staleness?: number;
  readonly session?: boolean;
}

/** One step of a behaviour. */
export interface Step {
  readonly call?: string;
  readonly key?: string;
  readonly key64?: string;
  readonly value?: unknown;
  readonly value64?: string;
  readonly ttl?: string;
  readonly token?: string;
  readonly change?: Change;
  readonly edit?: Edit;
  readonly by?: number;
  readonly items?: readonly (readonly [string, unknown])[];
  readonly keys?: readonly string[];
  readonly prefix?: string;
  readonly index?: string;
  readonly equal?: readonly unknown[];
  readonly start?: unknown;
  readonly end?: unknown;
  readonly reverse?: boolean;
  readonly limit?: number;
  readonly cursor?: string;
  readonly method?: string;
  readonly path?: string;
  readonly json?: unknown;
  readonly headers?: Readonly<Record<string, string>>;
  readonly options?: Settings;
  readonly replaces?: string;
  readonly entry?: string;
  readonly operations?: readonly Step[];
  readonly seconds?: number;
  readonly since?: string;
  readonly pages?: number;
  readonly as?: string;
  readonly repeat?: number;
  readonly exchanges?: readonly Exchange[];
  readonly gives?: unknown;
  /** How many results come. */
  readonly counts?: number;
  readonly raises?: Record<string, unknown>;
  /** A part of the error's text. */
  readonly says?: string;
  readonly within?: number;
  readonly at_least?: number;
  readonly pause?: number;
  readonly kill?: number;
  readonly restart?: number;
  readonly together?: readonly (readonly Step[])[];
}

/** A behaviour. */
export interface Behaviour {
  readonly name: string;
  readonly nodes?: readonly string[];
  readonly client?: Settings;
  readonly bucket?: Settings & { readonly holds: string; readonly name: string };
  readonly steps: readonly Step[];
}

/** Where a behaviour is played. */
export interface Stage {
  readonly client: Client;
  readonly bucket: Bucket<unknown>;
  readonly bucketName: string;
  now(): number;
  pause(ms: number): Promise<void>;
  kill(node: number): Promise<void>;
  restart(node: number): Promise<void>;
}

/** All behaviours of a folder. */
export function behavioursIn(folder: string): Behaviour[] {
  const root = new URL(`../../../behaviours/${folder}/`, import.meta.url);
  return readdirSync(root).flatMap(
    (file) => JSON.parse(readFileSync(new URL(file, root), "utf8")) as Behaviour[],
  );
}

/** Options as this library takes them. */
export function optionsOf(settings: Settings = {}): Record<string, never> {
  const {
    timeout,
    merge,
    content_type,
    max_staleness,
    if_exists,
    holds: _,
    name: __,
    ...rest
  } = settings;
  const options: Record<string, unknown> = rest;
  if (timeout !== undefined) options.timeout = `${timeout * 1_000}ms`;
  delete options.session;
  if (if_exists !== undefined) options.ifExists = if_exists;
  if (max_staleness !== undefined) options.maxStaleness = `${max_staleness * 1_000}ms`;
  if (content_type !== undefined) options.contentType = content_type;
  if (merge !== undefined) {
    assert.equal(merge, "greatest");
    options.merge = greatest;
  }
  return options as Record<string, never>;
}

/** Opens the bucket of a behaviour. */
export function open(owner: Client, behaviour: Behaviour, name: string): Bucket<unknown> {
  const { bucket } = behaviour;
  const client = behaviour.client?.session ? owner.session() : owner;
  const options = optionsOf(bucket);
  if (bucket?.holds === "text") return client.text(name, options) as unknown as Bucket<unknown>;
  if (bucket?.holds === "bytes") return client.bytes(name, options) as unknown as Bucket<unknown>;
  return client.json<unknown>(name, options);
}

/** Plays steps one after the other. */
export class Play {
  private readonly entries = new Map<string, Entry<unknown>>();
  private readonly names: Names = new Map();
  private position: string | undefined;
  private readonly stage: Stage;
  /** Called before each step with the requests that are expected, and after it with none. */
  private readonly expect: (exchanges: readonly Exchange[], inOrder: boolean) => void;

  constructor(stage: Stage, expect: Play["expect"] = () => {}) {
    this.stage = stage;
    this.expect = expect;
  }

  async steps(steps: readonly Step[], isWithin = false): Promise<void> {
    for (const step of steps) {
      for (let run = 1; run <= (step.repeat ?? 1); run += 1) {
        const values = { n: String(run), bucket: this.stage.bucketName };
        // Nested steps are filled in when they run, because they may be repeated themselves.
        await this.step(step.together ? step : fill(step, values), isWithin);
      }
    }
  }

  /** Throws unless something is as expected. */
  match(expected: unknown, actual: unknown, what: string): void {
    const found = difference(expected, actual, this.names);
    assert.equal(found, undefined, `${what}: ${found}`);
  }

  private async step(step: Step, isWithin: boolean): Promise<void> {
    const { stage } = this;
    if (step.pause !== undefined) return stage.pause(step.pause * 1_000);
    if (step.kill !== undefined) return stage.kill(step.kill);
    if (step.restart !== undefined) return stage.restart(step.restart);
    const { together } = step;
    if (!isWithin) this.expect(step.exchanges ?? [], !together);
    if (together) await Promise.all(together.map((steps) => this.steps(steps, true)));
    else await this.measure(step);
    if (!isWithin) this.expect([], true);
  }

  private async measure(step: Step): Promise<void> {
    const { stage } = this;
    const began = stage.now();
    const outcome = await this.call(step).then(
      (result) => ({ result }),
      (error: unknown) => ({ error }),
    );
    const seconds = (stage.now() - began) / 1_000;
    this.judge(step, outcome);
    const text = `${step.call} took ${seconds} s`;
    assert.ok(seconds <= (step.within ?? Number.POSITIVE_INFINITY), text);
    assert.ok(seconds >= (step.at_least ?? 0), text);
  }

  private judge(step: Step, outcome: { result?: unknown; error?: unknown }): void {
    if (step.raises) {
      assert.ok("error" in outcome, `${step.call} did not fail`);
      this.match(step.raises, viewOfError(outcome.error), "the error");
      assert.ok(String(outcome.error).includes(step.says ?? ""), String(outcome.error));
      if (step.as && outcome.error instanceof Siblings)
        this.entries.set(step.as, outcome.error.entry);
      return;
    }
    if ("error" in outcome) throw outcome.error;
    if (step.gives !== undefined) this.match(step.gives, viewOf(outcome.result), "the result");
    if (step.counts !== undefined) {
      assert.equal((outcome.result as unknown[]).length, step.counts, "the number of results");
    }
    if (step.as) this.entries.set(step.as, outcome.result as Entry<unknown>);
  }

  /** Uses a raw request, because the calls of a bucket don't accept a context. */
  private async putWithContext({ key, value, options }: Step): Promise<void> {
    const headers = { "Starling-Context": String(options?.context) };
    const path = `/v1/kv/${this.stage.bucketName}/${key}`;
    await this.stage.client.request("PUT", path, { json: value, headers });
  }

  private async changes({ prefix, since, pages, options }: Step): Promise<unknown[]> {
    const taken = [];
    const from = { ...optionsOf(options), since: since === "last" ? this.position : since };
    for await (const page of this.stage.bucket.changes(prefix, from)) {
      this.position = page.next;
      if (taken.push({ ...page, caught_up: page.caughtUp }) === pages) break;
    }
    return taken;
  }

  private atomic(operations: readonly Step[]): Atomic<unknown> {
    const batch = this.stage.bucket.atomic();
    for (const { call, key = "", value, entry = "", ...step } of operations) {
      const replaces = step.replaces ? { replaces: this.entries.get(step.replaces) } : {};
      const options = { ...optionsOf(step.options), ...replaces } as never;
      if (call === "put" || call === "create") batch[call](key, value, options);
      else if (call === "delete") batch.delete(key, options);
      else if (call === "edit") batch.edit(key, step.edit ?? {}, options);
      else if (call === "increment") batch.increment(key, step.path ?? "", step.by, options);
      else if (call === "check") batch.check(this.entries.get(entry) as never);
      else batch.get(key);
    }
    return batch;
  }

  private async call(step: Step): Promise<unknown> {
    const { bucket, client } = this.stage;
    const key = step.key64 === undefined ? (step.key ?? "") : Buffer.from(step.key64, "base64");
    const value = step.value64 === undefined ? step.value : Buffer.from(step.value64, "base64");
    const options = optionsOf(step.options);
    const replaces = step.replaces ? { replaces: this.entries.get(step.replaces) } : {};
    const calls: Record<string, () => Promise<unknown>> = {
      get: () => bucket.get(key, options),
      put: () =>
        "context" in options
          ? this.putWithContext(step)
          : bucket.put(key, value, { ...options, ...replaces } as never),
      create: () => bucket.create(key, value, options),
      delete: () => bucket.delete(key, { ...options, ...replaces } as never),
      touch: () => bucket.touch(key, step.ttl as Duration, { ...options, ...replaces } as never),
      update: () => bucket.update(key, change(step.change ?? {}), options),
      edit: () => bucket.edit(key, step.edit ?? {}, { ...options, ...replaces } as never),
      increment: () => bucket.increment(key, step.path ?? "", step.by, options),
      put_many: () => bucket.putMany(step.items ?? [], options),
      get_many: () => bucket.getMany(step.keys ?? [], options),
      delete_many: () => bucket.deleteMany(step.keys ?? [], options),
      clear: () => bucket.clear(options),
      drop: () => bucket.drop(options),
      list: () => Array.fromAsync(bucket.list(step.prefix, options)),
      keys: () => Array.fromAsync(bucket.keys(step.prefix, options)),
      page: () => bucket.page(step.prefix, { ...options, limit: step.limit, cursor: step.cursor }),
      count: () => bucket.count(step.prefix, options),
      find: () => Array.fromAsync(bucket.find(...queryOf(step))),
      find_keys: () => Array.fromAsync(bucket.findKeys(...queryOf(step))),
      find_page: () => bucket.findPage(...queryOf(step)),
      find_one: () => bucket.findOne(...queryOf(step)),
      find_count: () => bucket.findCount(...queryOf(step)),
      wait: () =>
        bucket.wait(this.entries.get(step.entry ?? "") as never, `${step.seconds ?? 0}s`, options),
      token: async () => bucket.token(key),
      resume: async () => bucket.resume(key, step.token ?? ""),
      changes: () => this.changes(step),
      configure: () => bucket.configure(step.json as never),
      atomic: () => this.atomic(step.operations ?? []).commit(options),
      request: async () => {
        const body = "json" in step ? { json: step.json } : {};
        const parts = { ...options, ...body, headers: step.headers };
        const response = await client.request(step.method ?? "GET", step.path ?? "", parts);
        return response.status === 204 ? undefined : response.json();
      },
    };
    const call = calls[step.call ?? ""];
    assert.ok(call, `there is no call ${step.call}`);
    return call();
  }
}

/** The arguments of a query. */
function queryOf(step: Step): [string, never[], never] {
  const { index = "", equal = [], start, end, prefix, reverse, limit, cursor } = step;
  const conditions = { start: scalarOf(start), end: scalarOf(end), prefix, reverse, limit, cursor };
  return [index, equal.map(scalarOf), { ...optionsOf(step.options), ...conditions } as never];
}

/** Behaviours write some numbers as `{"integer": "…"}` or `{"float": "…"}`. */
function scalarOf(value: unknown): never {
  const { integer, float } = Object(value) as { integer?: string; float?: string };
  return (integer ? BigInt(integer) : float ? Number(float) : value) as never;
}

/** Substitutes the placeholders in all strings of a step. */
function fill<T>(part: T, values: Record<string, string>): T {
  const text = JSON.stringify(part).replace(
    /\{(n|bucket)\}/g,
    (_, name: string) => values[name] ?? "",
  );
  return JSON.parse(text) as T;
}

/** Results as behaviours show them. */
function viewOf(result: unknown): unknown {
  if (Array.isArray(result)) return result.map(viewOf);
  if (result instanceof Uint8Array) return Buffer.from(result).toString("base64");
  if (typeof result !== "object" || result === null) return result;
  if ("entries" in result) return { ...result, entries: viewOf(result.entries) };
  if (!("exists" in result && "value" in result)) return result;
  const entry = result as Entry<unknown>;
  const { key, expires, contentType } = entry;
  const isEdited = entry.exists && entry.siblings.length === 0;
  const value = isEdited ? undefined : entry.value;
  const value64 = value instanceof Uint8Array ? viewOf(value) : undefined;
  return {
    ...result,
    key64: viewOf(keyBytes(key)),
    value64,
    content_type: contentType,
    expires: expires?.toISOString(),
    modified: entry.modified?.toISOString(),
  };
}

function viewOfError(error: unknown): Record<string, unknown> {
  if (error instanceof TypeError || error instanceof InvalidValue) return { error: "invalid" };
  if (!(error instanceof StarlingError)) throw error;
  return {
    error: error.name,
    code: error.code,
    maybe_applied: error.maybeApplied,
    request_id: error.requestId,
    keys:
      error instanceof SomeFailed || error instanceof Conflict ? [...error.keys].sort() : undefined,
    field: error instanceof Conflict ? error.field : undefined,
    index: error instanceof NotUnique ? error.index : undefined,
    errors:
      error instanceof SomeFailed
        ? Object.fromEntries(Array.from(error.errors, ([key, each]) => [key, viewOfError(each)]))
        : undefined,
    siblings: error instanceof Siblings ? error.entry.siblings : undefined,
  };
}
