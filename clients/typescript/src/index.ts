// The public interface of the package.

export type { ChangeStream, ChangesOptions, EventStream, EventsOptions, Stream } from "./changes.js";
export * from "./client.js";
export {
  AlreadyCommittedError,
  ConflictError,
  CursorDivergedError,
  DrachmaError,
  KeysTrimmedError,
  NotFinalError,
  RefusedError,
  RejectedError,
  ResultLostError,
} from "./errors.js";
export type { Data, KeyEntry } from "./key-requests.js";
export type * from "./keys.js";
export type { Lock, LockOptions } from "./lock.js";
export type { KeyChange, KeyView, KeyWatch } from "./watch.js";
export { withHome } from "./names.js";
export type { List } from "./list.js";
export type { CallOptions, Options } from "./transport.js";
export type * from "./types.js";
