// The requests about keys, and how to read their responses.

import { refuse, unchanged } from "./check.js";
import { DrachmaError, ResultLostError } from "./errors.js";
import { checkName } from "./names.js";
import { Call, type CallOptions, type Request, type Transport } from "./transport.js";
import type * as api from "./types.js";

/** A key or a value in a request. A string stands for its UTF-8. */
export type Data = string | Uint8Array;

/** A key that exists. */
export interface KeyEntry {
  /** The key as text. If it is not UTF-8, only `keyBytes` identifies it. */
  key: string;
  keyBytes: Uint8Array;
  value: Uint8Array;
  /** The value as text, with U+FFFD for what is not UTF-8. */
  readonly text: string;
  /** Each write gives a key a greater revision, even after a deletion. */
  revision: bigint;
  expiresAt: Date | undefined;
}

/** Libraries and proxies leave such a path alone. They may remove an empty segment, `.` or `..`, even if it is escaped. */
const PLAIN_KEY = /^[\w:-][\w.:-]*(\/[\w:-][\w.:-]*)*$/;

/** A copy, so that every attempt is the same even if the caller changes its array. */
export function bytesOf(name: string, data: Data): Uint8Array<ArrayBuffer> {
  if (data instanceof Uint8Array) return new Uint8Array(data);
  if (typeof unchanged(name, data) !== "string") refuse(`\`${name}\` must be a string or a Uint8Array`);
  return new TextEncoder().encode(data);
}

export function textOf(bytes: Uint8Array): string {
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
}

/** A lifetime in seconds. Nodes check its range. */
export function secondsOf(ttlMs: number): number {
  if (!Number.isSafeInteger(ttlMs) || ttlMs < 1) refuse(`\`ttlMs\` must be a positive whole number; got ${ttlMs}`);
  return ttlMs / 1000;
}

export function revisionOf(revision: bigint | string | undefined): string {
  if (typeof revision === "number" || !/^[1-9]\d*$/.test(String(revision))) {
    refuse(`a revision is the bigint of an entry or a write; got ${revision}`);
  }
  return String(revision);
}

/** The header that makes all attempts of a write take effect at most once. */
export function once(idempotencyKey: string = crypto.randomUUID()): Record<string, string> {
  checkName(idempotencyKey);
  return { "Idempotency-Key": idempotencyKey };
}

export function ifRevision(revision: bigint | undefined): Record<string, string> {
  return { "If-Match": `"${revisionOf(revision)}"` };
}

export const IF_ABSENT = { "If-None-Match": "*" };

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof DrachmaError && error.code === code;
}

function pathOf(key: Data, ttlMs?: number): string {
  const bytes = bytesOf("key", key);
  if (bytes.length === 0) refuse("a key has 1 to 1,024 bytes");
  const [text, query] = [textOf(bytes), new URLSearchParams()];
  if (!PLAIN_KEY.test(text)) query.set("hex", "true");
  if (ttlMs !== undefined) query.set("ttl", String(secondsOf(ttlMs)));
  return `/keys/${query.has("hex") ? bytes.toHex() : encodeURIComponent(text)}${query.size > 0 ? `?${query}` : ""}`;
}

function entry(keyBytes: Uint8Array, value: Uint8Array, revision: string, expires?: string | null): KeyEntry {
  return {
    key: textOf(keyBytes),
    keyBytes,
    value,
    get text() {
      return textOf(value);
    },
    revision: BigInt(revision),
    expiresAt: expires ? new Date(expires) : undefined,
  };
}

/** The bytes of a row's key or value. */
export function decoded(row: api.KeyValue, text: string): Uint8Array {
  return row.hex ? Uint8Array.fromHex(text) : new TextEncoder().encode(text);
}

export function entryOf(row: api.KeyValue): KeyEntry | undefined {
  if (row.value === undefined) return undefined;
  return entry(decoded(row, row.key), decoded(row, row.value), row.revision!, row.expires_at);
}

/** Sends the requests that keys, watches and locks share. */
export class KeyRequests {
  readonly #transport: Transport;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  get timeoutMs(): number {
    return this.#transport.timeoutMs;
  }

  async send<Body>(request: Request, options?: CallOptions): Promise<Body> {
    return (await new Call(this.#transport, options).send<Body>(request)).body;
  }

  async get(key: Data, options?: CallOptions): Promise<KeyEntry | undefined> {
    const keyBytes = bytesOf("key", key);
    const request: Request = { method: "GET", path: pathOf(keyBytes), returns: "value" };
    try {
      const { body, headers } = await new Call(this.#transport, options).send<Uint8Array>(request);
      // A proxy that compresses responses makes their ETags weak.
      return entry(keyBytes, body, headers.get("ETag")!.replace(/^W\/|"/g, ""), headers.get("Drachma-Expires"));
    } catch (error) {
      if (hasCode(error, "no_such_key")) return undefined;
      throw error;
    }
  }

  async put(
    key: Data,
    value: Data,
    headers: Record<string, string>,
    options: CallOptions & { ttlMs?: number },
    advice?: string,
  ): Promise<bigint> {
    const [path, body] = [pathOf(key, options.ttlMs), bytesOf("value", value)];
    const request: Request = { method: "PUT", path, body, headers, writes: true, advice };
    const { revision } = await this.send<api.KeyPutResult>(request, options);
    if (revision !== undefined) return BigInt(revision);
    const message = "The put took effect before the cluster was restored, so its revision is lost";
    throw new ResultLostError(message, "result_lost");
  }

  async delete(key: Data, headers: Record<string, string>, options?: CallOptions): Promise<boolean> {
    const request: Request = { method: "DELETE", path: pathOf(key), headers, writes: true };
    return (await this.send<api.KeyDeleteResult>(request, options)).deleted;
  }

  /** The pages of a list. With `needsWatch`, the first one has the cursor of a watch. */
  async *pages(prefix: Data, needsWatch: boolean, options?: CallOptions): AsyncGenerator<api.KeyPage, void, undefined> {
    const first = `/keys?prefix=${bytesOf("prefix", prefix).toHex()}&hex=true&limit=1000`;
    let request: Request = { method: "GET", path: needsWatch ? `${first}&watchable=true` : first, needsWatch };
    for (;;) {
      const page = await this.send<api.KeyPage>(request, options);
      yield page;
      if (page.next === null) return;
      request = { method: "GET", path: `${first}&cursor=${encodeURIComponent(page.next)}` };
    }
  }

  /** The changes after a cursor, or `undefined` if it has expired. Without a cursor, it only fetches one. */
  async changes(prefix: Data, cursor: string | undefined, options?: CallOptions): Promise<api.KeyPage | undefined> {
    const path = `/keys?prefix=${bytesOf("prefix", prefix).toHex()}&hex=true&watch=${encodeURIComponent(cursor ?? "now")}`;
    const headers = cursor === undefined ? { Prefer: "wait=0" } : undefined;
    try {
      return await this.send({ method: "GET", path, headers, polls: true, needsWatch: true }, options);
    } catch (error) {
      if (hasCode(error, "watch_expired")) return undefined;
      throw error;
    }
  }
}
