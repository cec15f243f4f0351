// The public interface of the package.

export * from "./client.js";
export {
  AlreadyCommittedError,
  ConflictError,
  DrachmaError,
  NotFinalError,
  RefusedError,
  RejectedError,
} from "./errors.js";
export type { List } from "./list.js";
export type { CallOptions, Options } from "./transport.js";
export type * from "./types.js";
