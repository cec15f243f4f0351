// A lock: a key with a lifetime, whose value is unique to one acquisition.

import { NotFinalError, RejectedError } from "./errors.js";
import { type Data, IF_ABSENT, type KeyRequests, bytesOf, hasCode, ifRevision, once } from "./key-requests.js";
import { type CallOptions, sleep } from "./transport.js";
import type * as api from "./types.js";

/** How to acquire a lock. */
export interface LockOptions {
  /** If this process dies, the lock is free after this time. */
  ttlMs: number;
  /** The key's value is this, a space and a random id, so others can read who has the lock. */
  holder?: string;
  /** How long to wait while the lock is taken. Default: without end. */
  waitMs?: number;
  /** Ends the wait with a `NotFinalError`. It has no effect on a lock that was acquired. */
  signal?: AbortSignal;
}

/** The bounds of the time for a contender's poll. A node needs two seconds for a poll that finds nothing. */
const SHORTEST_POLL_MS = 2_000;
const LONGEST_POLL_MS = 6_000;
/** Keeps a call that fails at once from being repeated in a tight loop. */
const PAUSE_MS = 100;
const ADVICE = "The lock may stay taken for its lifetime.";

interface Claim {
  key: Uint8Array;
  value: string;
  ttlMs: number;
}

/** A lock that was acquired. It renews itself until it is released or lost. `await using` releases it. */
export class Lock {
  /** The fencing token: every later holder has a greater one. */
  readonly token: bigint;
  /** Lets a payment or transaction commit only while this acquisition has the lock. Renewals keep it true. */
  readonly condition: Required<Pick<api.Condition, "key" | "equals" | "hex">>;
  readonly #requests: KeyRequests;
  readonly #claim: Claim;
  readonly #ended = new AbortController();
  #revision: bigint;
  /** When the last confirmed write was sent. The key lives for at least its lifetime from then. */
  #renewedAt: number;

  private constructor(requests: KeyRequests, claim: Claim, token: bigint, sentAt: number) {
    this.token = this.#revision = token;
    this.condition = { key: claim.key.toHex(), equals: bytesOf("holder", claim.value).toHex(), hex: true };
    this.#requests = requests;
    this.#claim = claim;
    this.#renewedAt = sentAt;
  }

  /** Makes one try to acquire a lock. For `Keys.lock` only. */
  static async attempt(requests: KeyRequests, claim: Claim, signal?: AbortSignal): Promise<Lock> {
    const { key, value, ttlMs } = claim;
    const sentAt = performance.now();
    // Each try needs its own idempotency key, or it would get the rejection of the first.
    const token = await requests.put(key, value, { ...IF_ABSENT, ...once() }, { ttlMs, signal }, ADVICE);
    const lock = new Lock(requests, claim, token, sentAt);
    // A late response may be the replay of a put whose key has expired since.
    const isLate = performance.now() - sentAt > ttlMs / 3;
    while (isLate && lock.#renewedAt === sentAt) {
      if (!(await lock.#renew(() => ({ signal })))) {
        throw new RejectedError("The lock had ended when its acquisition was confirmed", "precondition_failed");
      }
    }
    lock.#keep().catch((error) => lock.#ended.abort(error));
    return lock;
  }

  /** Aborts once the lock is released, taken away, or not renewed in time. Only `condition` and `token` are proof. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** Stops renewing, and deletes the key unless it has another holder. After a `NotFinalError`, the key expires. */
  async release(options?: CallOptions): Promise<void> {
    this.#ended.abort(new Error("the lock was released"));
    do {
      try {
        await this.#requests.delete(this.#claim.key, ifRevision(this.#revision), options);
        return;
      } catch (error) {
        if (!hasCode(error, "precondition_failed")) throw error;
      }
    } while (await this.#catchUp(options));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const timeoutMs = Math.min(Math.max(this.#claim.ttlMs, 1_000), this.#requests.timeoutMs);
    await this.release({ timeoutMs }).catch((error) => {
      // The key expires anyway, and a caller would take this error for that of a payment in the block.
      if (!(error instanceof NotFinalError)) throw error;
    });
  }

  /** Renews the lock until it is released. Throws why it is lost. */
  async #keep(): Promise<void> {
    const { ttlMs } = this.#claim;
    while (!this.signal.aborted) {
      const ageMs = performance.now() - this.#renewedAt;
      if (ageMs >= ttlMs) throw new Error("the lock was not renewed in time");
      if (ageMs < ttlMs / 3) {
        await sleep(ttlMs / 3 - ageMs, this.signal);
        continue;
      }
      try {
        if (!(await this.#renew(() => this.#callOptions()))) throw new Error("the lock has expired, or was taken away");
      } catch (error) {
        if (!(error instanceof NotFinalError)) throw error;
        await sleep(Math.min(PAUSE_MS, this.#callOptions().timeoutMs), this.signal);
      }
    }
  }

  /** Makes one try. False means that the key is gone, or has another holder. */
  async #renew(options: () => CallOptions): Promise<boolean> {
    const { key, value, ttlMs } = this.#claim;
    const sentAt = performance.now();
    try {
      // Without an idempotency key, such a write leaves no history. It cannot commit twice.
      const headers = ifRevision(this.#revision);
      this.#revision = await this.#requests.put(key, value, headers, { ttlMs, ...options() });
      this.#renewedAt = sentAt;
      return true;
    } catch (error) {
      if (!hasCode(error, "precondition_failed")) throw error;
      return this.#catchUp(options());
    }
  }

  /** Whether the key is still this lock's. A renewal whose response was lost has changed its revision. */
  async #catchUp(options?: CallOptions): Promise<boolean> {
    const entry = await this.#requests.get(this.#claim.key, options);
    if (entry?.text !== this.#claim.value) return false;
    this.#revision = entry.revision;
    return true;
  }

  /** A node that hangs must leave time to try another one. */
  #callOptions(): { timeoutMs: number } {
    const { ttlMs } = this.#claim;
    return { timeoutMs: Math.min(ttlMs / 3, this.#renewedAt + ttlMs - performance.now()) };
  }
}

export async function acquire(requests: KeyRequests, key: Data, options: LockOptions): Promise<Lock> {
  const { ttlMs, holder = "", waitMs = Infinity, signal } = options;
  const claim = { key: bytesOf("key", key), value: `${holder} ${crypto.randomUUID()}`.trimStart(), ttlMs };
  const deadline = performance.now() + waitMs;
  for (;;) {
    try {
      return await Lock.attempt(requests, claim, signal);
    } catch (error) {
      if (!hasCode(error, "precondition_failed")) throw error;
      if (!(await awaitAbsence(requests, claim.key, deadline, signal))) throw error;
    }
  }
}

/** Only reads, since every rejected put stays in the history. Returns false if the deadline comes first. */
async function awaitAbsence(requests: KeyRequests, key: Data, deadline: number, signal?: AbortSignal) {
  const within = (ms: number) => ({ timeoutMs: Math.min(ms, deadline - performance.now()), signal });
  let cursor: string | undefined;
  while (performance.now() < deadline) {
    try {
      const entry = await requests.get(key, within(requests.timeoutMs));
      if (!entry) return true;
      // Any group that is down delays a watch, so the key is also read again when it is due to expire.
      const lifetimeMs = (entry.expiresAt?.getTime() ?? Infinity) - Date.now();
      const pollMs = Math.min(Math.max(lifetimeMs, SHORTEST_POLL_MS), LONGEST_POLL_MS);
      // The first poll only fetches a cursor: the key may have vanished since it was read.
      cursor = (await requests.changes(key, cursor, within(pollMs)))?.watch;
    } catch (error) {
      if (!(error instanceof NotFinalError) || signal?.aborted) throw error;
      await sleep(PAUSE_MS, signal);
    }
  }
  return false;
}
