// Refuses what would lose its meaning on the way to a node, or take more money than the caller has written.

import { RefusedError, errorOf } from "./errors.js";
import type * as api from "./types.js";

export function refuse(rule: string, code = "invalid_request"): never {
  throw new RefusedError(`${code}: ${rule}`, code);
}

/** Refuses options that are not known, because a misspelt condition or lifetime would have no effect. */
export function checkOptions(options: object, known: readonly string[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) refuse(`there is no option \`${unknown}\`; expected one of ${known.join(", ")}`);
}

/** Returns an object, unless it has a field that JSON and `...` leave out, such as a getter of its class. */
export function withOwnFields<T>(name: string, value: T): T {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
  const sent = new Set(Object.keys(value));
  for (let owner = value; owner && owner !== Object.prototype; owner = Object.getPrototypeOf(owner)) {
    for (const field of Object.getOwnPropertyNames(owner)) {
      // Such names belong to the runtime or a framework, like `__proto__` and Vue's `__ob__`.
      if (sent.has(field) || field.startsWith("__")) continue;
      if (["undefined", "function"].includes(typeof value[field as keyof T])) continue;
      refuse(`\`${name}\` must be a plain object; its \`${field}\` is inherited or not enumerable, and would be lost`);
    }
  }
  return value;
}

/** The items of an array or another iterable. `Array.from` alone would take any other object for an empty list. */
export function listOf<T>(name: string, items: Iterable<T>): T[] {
  if (typeof items !== "object" || !items?.[Symbol.iterator]) refuse(`\`${name}\` must be an array`);
  return Array.from(items);
}

/** Refuses a request in which a missing value or a word stands where an amount or a term belongs. */
export function checkForms(request: api.TransactionRequest): void {
  const { transfers, hold, update } = request;
  // JSON leaves out a pair whose value is `undefined`, so data that the caller means to delete would stay.
  if (Array.isArray(update)) for (const it of update) pairs("metadata", it?.metadata ?? {});
  if (
    Array.isArray(transfers) &&
    transfers.some((transfer) => transfer?.amount === "all" || transfer?.up_to === "all")
  ) {
    refuse(
      "`all` is not an amount; to pay everything that is available, write `sweep: true` instead",
      "invalid_amount",
    );
  }
  if (hold && hold.seconds === undefined && hold.expires === undefined) {
    refuse("a hold needs `seconds`, at least 1, or `expires: false`");
  }
  // A proxy or `toJSON` can hide a field from `withOwnFields`, and without this one the payment would be posted.
  if (hold && !JSON.parse(JSON.stringify(request, unchanged)).hold) {
    refuse("the request must be a plain object; its `hold` is missing from its JSON");
  }
}

/**
 * The same for a payment of a batch. A refusal names it, as that of a node does. Returns a copy for all attempts, made
 * through JSON because `structuredClone` fails on proxies and loses `toJSON`.
 */
export function copyBatchItem(item: api.BatchItem, index: number): api.BatchItem {
  try {
    checkForms(item);
    return JSON.parse(JSON.stringify(item, unchanged));
  } catch (error) {
    const code = error instanceof RefusedError ? error.code : "invalid_request";
    const cause = (error as Error).message.replace(`${code}: `, "");
    const detail = `The batch was refused because of ${String(item?.id).slice(0, 255)}: ${cause}`;
    const pointer = `#/transactions/${index}`;
    const kind = { type: `/problems/${code}`, title: "Invalid batch", status: 400, code, final: false };
    throw errorOf({ ...kind, outcome: "refused", detail, pointer, id: item?.id }, false);
  }
}

/** The same for the amounts of a capture or a reversal. Returns the request. */
export function withAmounts(request: api.AmountsRequest): api.AmountsRequest {
  if (request.amounts !== undefined || request.full === true) return request;
  refuse("a capture or a reversal needs `amounts`, or `full: true` for everything");
}

/** The pairs of a filter. Leaving out one without a value would select more than the caller has asked for. */
export function pairs(name: string, filter: Record<string, string>): [string, string][] {
  if (filter === null) refuse(`\`${name}\` cannot be null`);
  const entries = Object.entries(filter);
  for (const text of entries.flat()) {
    if (typeof unchanged(name, text) !== "string") refuse(`the values of \`${name}\` must be strings`);
  }
  return entries;
}

/** Returns a value of a body or a query, unless it would arrive as another one. Fits `JSON.stringify`. */
export function unchanged(name: string, value: unknown): unknown {
  const isLifetime = name === "ttl" && Number.isFinite(value);
  if (typeof value === "number" && !Number.isSafeInteger(value) && !isLifetime) {
    refuse(`\`${name}\` cannot be ${value}: numbers are whole and below 2^53, and amounts are strings`);
  }
  if (typeof value === "string" && /\p{Surrogate}/u.test(value)) refuse(`\`${name}\` has half of a surrogate pair`);
  if (value instanceof Date && Number.isNaN(value.getTime())) refuse(`\`${name}\` is an invalid date`);
  if (value instanceof Map) refuse(`\`${name}\` must be a plain object; a Map would be sent empty`);
  return withOwnFields(name || "request", value);
}
