// The public exports.

export type { Atomic, AtomicEntry } from "./atomic.js";
export type { Attributes } from "./attributes.js";
export type { Bucket } from "./bucket.js";
export type { ChangePage } from "./changes.js";
export {
  type BucketOptions,
  Client,
  type ClientOptions,
  type JsonOptions,
  type WithDefault,
} from "./client.js";
export type { Log } from "./core/nodes.js";
export type { Counters, Edit } from "./edits.js";
export type { Entry, ExistingEntry, MissingEntry } from "./entry.js";
export {
  Conflict,
  InvalidValue,
  MaybeWritten,
  NotUnique,
  Refused,
  Siblings,
  SomeFailed,
  StarlingError,
  Unavailable,
} from "./errors.js";
export type { Key } from "./keys.js";
export type { Page } from "./lists.js";
export type { Each } from "./operations.js";
export type {
  CallOptions,
  ChangesOptions,
  CreateOptions,
  DeleteOptions,
  Duration,
  EditOptions,
  FindOptions,
  FindPageOptions,
  IncrementOptions,
  Level,
  ListOptions,
  PageOptions,
  Patience,
  PutOptions,
  ReadOptions,
  Scalar,
  TouchOptions,
  Ttl,
  WriteOptions,
} from "./options.js";
export type { IndexDefinition, IndexState, Limits, Properties } from "./properties.js";
export type { RequestOptions } from "./raw.js";
export type { Draft } from "./update.js";
export type { Fetch } from "./world.js";
