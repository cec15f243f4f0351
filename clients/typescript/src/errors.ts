// One error class for each thing that a caller has to do next.

import type { Problem, Transaction } from "./types.js";

/** The base of all errors of a call. */
export abstract class DrachmaError extends Error {
  /** What is known about the request. */
  abstract readonly outcome: "rejected" | "conflict" | "refused" | "unknown" | "committed";
  /** The reason as a stable word, such as `exceeds_credits`; `no_response` if no node answered. */
  readonly code: string;
  /** The node's response, or the client's own refusal of a batch. Its `id`, `pointer` and `account` name what is at fault. */
  readonly problem: Problem | undefined;

  constructor(message: string, reason: Problem | string, cause?: unknown) {
    super(message, cause === undefined ? {} : { cause });
    this.code = typeof reason === "string" ? reason : reason.code;
    this.problem = typeof reason === "string" ? undefined : reason;
  }
}

/** Final: no money moved, and none ever will under this name. Another attempt needs a new name. For keys: nothing was written. */
export class RejectedError extends DrachmaError {
  override readonly name = "RejectedError";
  readonly outcome = "rejected";
}

/** The name belongs to another request, which may have moved money. Find out why before you take a new name. */
export class ConflictError extends DrachmaError {
  override readonly name = "ConflictError";
  readonly outcome = "conflict";
  /** The transaction that has the name, if the user may see it. */
  readonly existing: Transaction | undefined = this.problem?.existing;
}

/**
 * The request is invalid or not allowed, or names something that does not exist. This call had no effect and left the
 * name free, but an earlier call with the same name may have committed.
 */
export class RefusedError extends DrachmaError {
  override readonly name = "RefusedError";
  readonly outcome = "refused";
}

/** From `cancel`: the name has committed, and nothing was undone. To undo it, `release` or `reverse` it. */
export class AlreadyCommittedError extends DrachmaError {
  override readonly name = "AlreadyCommittedError";
  readonly outcome = "refused";
}

/** From `changes`: the changes of keys after the cursor are no longer kept. Scan the keys again, or drop `keys`. */
export class KeysTrimmedError extends DrachmaError {
  override readonly name = "KeysTrimmedError";
  readonly outcome = "refused";
}

/** From `changes` and `events`: the cluster was restored or set back to before the cursor. Undo the later changes, or restart. */
export class CursorDivergedError extends DrachmaError {
  override readonly name = "CursorDivergedError";
  readonly outcome = "refused";
}

/** A write of keys took effect, once, but its response was lost, and so is its sum or revision. Do not repeat it. */
export class ResultLostError extends DrachmaError {
  override readonly name = "ResultLostError";
  readonly outcome = "committed";
}

/** There is no final answer: money may have moved, or may still move. Repeat the call with the same name, or `cancel` it. */
export class NotFinalError extends DrachmaError {
  override readonly name = "NotFinalError";
  readonly outcome = "unknown";
}

/** Refusals that are true whatever an earlier attempt did. */
const SETTLED = ["already_closed", "already_committed", "exists_different"];

/** The error for a problem. `inDoubt` says that an earlier attempt of the call may have taken effect. */
export function errorOf(problem: Problem, inDoubt: boolean): DrachmaError {
  const { code, outcome, pointer, detail } = problem;
  const message = `${code}${pointer ? ` at ${pointer}` : ""}: ${detail}`;
  if (outcome === "rejected") return new RejectedError(message, problem);
  if (outcome === "conflict") return new ConflictError(message, problem);
  if (outcome !== "refused") return new NotFinalError(message, problem);
  if (inDoubt && !SETTLED.includes(code)) {
    return new NotFinalError(`An attempt got no answer and may have taken effect. The next got ${message}`, problem);
  }
  if (code === "keys_trimmed") return new KeysTrimmedError(message, problem);
  if (code === "cursor_diverged") return new CursorDivergedError(message, problem);
  return new (code === "already_committed" ? AlreadyCommittedError : RefusedError)(message, problem);
}
