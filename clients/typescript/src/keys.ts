// The calls on keys.

import { checkOptions, listOf, refuse, withOwnFields } from "./check.js";
import { ResultLostError } from "./errors.js";
import {
  type Data,
  IF_ABSENT,
  type KeyEntry,
  KeyRequests,
  bytesOf,
  entryOf,
  ifRevision,
  once,
  revisionOf,
  secondsOf,
  textOf,
} from "./key-requests.js";
import { type Lock, type LockOptions, acquire } from "./lock.js";
import type { CallOptions, Transport } from "./transport.js";
import type * as api from "./types.js";
import { KeyWatch } from "./watch.js";

/** Options of every write. */
export interface WriteOptions extends CallOptions {
  /** To repeat a write after a `NotFinalError`, give both calls the same one. It has the form of a payment's name. */
  idempotencyKey?: string;
}

/** Options of a deletion. */
export interface DeleteOptions extends WriteOptions {
  /** Only if the key has this revision. `undefined` is refused, so that a missing entry does not drop the condition. */
  ifRevision?: bigint;
}

/** Options of a put. */
export interface PutOptions extends DeleteOptions {
  /** The key expires after this time. Default: never, even if it had an expiry. */
  ttlMs?: number;
  /** Only if the key does not exist. */
  ifAbsent?: boolean;
}

const WRITE_OPTIONS = ["idempotencyKey", "timeoutMs", "signal"] satisfies (keyof WriteOptions)[];
const DELETE_OPTIONS = ["ifRevision", ...WRITE_OPTIONS] satisfies (keyof DeleteOptions)[];
const PUT_OPTIONS = ["ttlMs", "ifAbsent", ...DELETE_OPTIONS] satisfies (keyof PutOptions)[];
const LOCK_OPTIONS = ["ttlMs", "holder", "waitMs", "signal"] satisfies (keyof LockOptions)[];

/** A condition on a key. With `hex`, its strings are hexadecimal digits. */
export type KeyCheck = { key: Data; hex?: boolean } & (
  { revision: bigint } | { exists: boolean } | { equals: Data } | { not_equals: Data }
);

/** A write. `swap` exchanges the values of two keys. */
export type KeyMutation = { key: Data } & (
  { put: Data; ttlMs?: number } | { append: Data } | { add: number } | { delete: true } | { swap: Data }
);

/** Checks, reads and then writes up to 100 keys each, atomically. */
export interface KeyOperations {
  conditions?: readonly KeyCheck[];
  writes?: readonly KeyMutation[];
  reads?: readonly Data[];
}

/** A transaction that took effect. `results` and `reads` are missing if a retry came after the cluster forgot them. */
export interface KeyCommit {
  /** The revision of all keys that it wrote, if it had writes. A retry after a restore lacks it, too. */
  revision: bigint | undefined;
  /** One for each write: the `number` of an add, the `length` of an append, or nothing. */
  results: { number?: bigint; length?: number }[] | undefined;
  /** The entries from before the writes. */
  reads: (KeyEntry | undefined)[] | undefined;
}

/**
 * The calls of `Drachma.keys`. A write takes effect at most once, however often the client retries it. If a condition
 * fails, it writes nothing, and throws a `RejectedError` with the code `precondition_failed`.
 */
export class Keys {
  readonly #requests: KeyRequests;

  constructor(transport: Transport) {
    this.#requests = new KeyRequests(transport);
  }

  /** A key's entry, linearizably, or `undefined` if it does not exist. */
  async get(key: Data, options?: CallOptions): Promise<KeyEntry | undefined> {
    return this.#requests.get(key, options);
  }

  /** Sets a key, and returns its new revision. */
  async put(key: Data, value: Data, options: PutOptions = {}): Promise<bigint> {
    checkOptions(options, PUT_OPTIONS);
    return this.#requests.put(key, value, headersOf(options), options);
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: Data, options: DeleteOptions = {}): Promise<boolean> {
    checkOptions(options, DELETE_OPTIONS);
    return this.#requests.delete(key, headersOf(options), options);
  }

  /**
   * Adds to the 64-bit number in a key, and returns the sum. A missing key counts as 0.
   *
   * @throws `RejectedError` with the code `not_a_number` or `overflow`; `ResultLostError` if it has added, but the
   * response was lost and the key has been written again since.
   */
  async add(key: Data, delta = 1, options?: WriteOptions): Promise<bigint> {
    const bytes = bytesOf("key", key);
    const { revision, results } = await this.transact({ writes: [{ key: bytes, add: delta }] }, options);
    if (results?.[0]?.number !== undefined) return results[0].number;
    const entry = await this.get(bytes, options).catch(() => undefined);
    if (entry && entry.revision === revision) return BigInt(entry.text);
    const message = `${delta} was added to ${textOf(bytes)}, but the sum is lost. Do not add it again`;
    throw new ResultLostError(message, "result_lost");
  }

  /** Makes a transaction. It throws a `RejectedError` as `put` and `add` do. */
  async transact(operations: KeyOperations, options: WriteOptions = {}): Promise<KeyCommit> {
    checkOptions(options, WRITE_OPTIONS);
    // A node refuses the members that it does not know, such as a misspelt `conditions`.
    const { conditions = [], writes = [], reads = [], ...unknown } = withOwnFields("operations", operations);
    const items = {
      conditions: listOf("conditions", conditions).map(item),
      writes: listOf("writes", writes).map(item),
      reads: listOf("reads", reads).map((key) => item({ key })),
    };
    // A replay may lack the reads, so a transaction that only reads is better made again.
    const write = items.writes.length > 0 && { writes: true, headers: once(options.idempotencyKey) };
    const done = await this.#requests.send<api.KeyTransactionResult>(
      { method: "POST", path: "/keys", body: { ...items, ...unknown }, ...write },
      options,
    );
    return {
      revision: done.revision === undefined ? undefined : BigInt(done.revision),
      results: done.results?.map(({ number, ...rest }) => (number === undefined ? rest : { number: BigInt(number) })),
      reads: done.reads?.map(entryOf),
    };
  }

  /** The keys with a prefix that the user may read, sorted by bytes. They are not one snapshot. */
  async *list(prefix: Data, options?: CallOptions): AsyncGenerator<KeyEntry, void, undefined> {
    for await (const page of this.#requests.pages(prefix, false, options)) {
      for (const entry of page.data.map(entryOf)) if (entry) yield entry;
    }
  }

  /**
   * Yields a view of the keys with a prefix at once, and another whenever they have changed. It keeps them in memory. If
   * it falls too far behind, it lists them again, and reports the differences as changes, including the keys that have
   * vanished. `timeoutMs` applies to each request, and must be at least 2,000.
   */
  watch(prefix: Data, options?: CallOptions): KeyWatch {
    return new KeyWatch(this.#requests, prefix, options);
  }

  /**
   * Acquires a lock, which renews itself. Contenders get it in no particular order.
   *
   * @throws `RejectedError` with the code `precondition_failed` if it is still taken after `waitMs`.
   * @throws `NotFinalError` after a timeout or an abort. The lock may then stay taken for its lifetime.
   */
  async lock(key: Data, options: LockOptions): Promise<Lock> {
    if (options?.ttlMs === undefined) refuse("a lock needs the option `ttlMs`");
    checkOptions(options, LOCK_OPTIONS);
    return acquire(this.#requests, key, options);
  }
}

function headersOf(options: PutOptions): Record<string, string> {
  const hasRevision = "ifRevision" in options;
  if (hasRevision && options.ifAbsent) refuse("a key cannot both have a revision and be absent");
  const condition = hasRevision ? ifRevision(options.ifRevision) : options.ifAbsent ? IF_ABSENT : {};
  return { ...condition, ...once(options.idempotencyKey) };
}

/** A condition, write or read as JSON, with its keys and values as hexadecimal digits. */
function item(given: { key: Data; hex?: boolean }): object {
  const json: Record<string, unknown> = { hex: true };
  for (const [name, value] of Object.entries(withOwnFields("item", given)) as [string, never][]) {
    if (["key", "equals", "not_equals", "put", "append", "swap"].includes(name)) {
      json[name] = given.hex && typeof value === "string" ? value : bytesOf(name, value).toHex();
    } else if (name === "revision") {
      json[name] = revisionOf(value);
    } else if (name === "ttlMs") {
      if (value !== undefined) json["ttl"] = secondsOf(value);
    } else if (name !== "hex") {
      json[name] = value;
    }
  }
  return json;
}
