// Forms and checks the keys that name transactions.

import { RefusedError } from "./errors.js";

const KEY = /^[\w-][\w.:=-]*(@((0|[1-9]\d*):[\w-][\w.:=@-]*|~[1-9]\d*))?$/;

/**
 * A key that says its home, such as `order-4711@978:customer:alice`: its outcome is recorded in the group of that
 * account, wherever the account moves. With several groups that makes a payment cheaper. Choose the payer.
 *
 * The result is another key than `key`, and than `key` with another home. Use the same text to retry, look up and cancel.
 *
 * @param ledger The ledger's number, not its name.
 * @param account A name, or a raw account below 2^96, such as `~42`.
 * @throws `RefusedError` if an argument is malformed, or the result has more than 255 characters.
 */
export function withHome(key: string, ledger: number, account: string): string {
  checkKey(key);
  if (key.includes("@")) refuse("a key has only one home", key);
  if (!Number.isInteger(ledger) || ledger < 0 || ledger >= 2 ** 32) {
    refuse("a home needs the ledger's number, such as 978", ledger);
  }
  if (typeof account !== "string") refuse("an account is a string", account);
  const isRaw = account.startsWith("~");
  const result = isRaw ? `${key}@${account}` : `${key}@${ledger}:${account}`;
  checkKey(result);
  if (isRaw && BigInt(account.slice(1)) >= 2n ** 96n) refuse("a raw account as a home is below 2^96", account);
  return result;
}

/** Throws a `RefusedError` unless a key is well-formed. */
export function checkKey(key: string): void {
  if (typeof key === "string" && key.length <= 255 && KEY.test(key)) return;
  const rule = "a key has 1 to 255 letters, digits and -_.:=, and begins with none of .:=";
  refuse(`${rule}. It may end in its home: @978:alice (a ledger's number and an account), or @~42`, key);
}

function refuse(rule: string, value: unknown): never {
  const shown = typeof value === "string" ? JSON.stringify(value) : String(value);
  throw new RefusedError(`invalid_request: ${rule}; got ${shown}`, "invalid_request");
}
