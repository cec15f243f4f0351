// Forms and checks the names of transactions.

import { RefusedError } from "./errors.js";

const BRACKETED_UUID = /\{[\dA-Fa-f-]{36}\}|\([\dA-Fa-f-]{36}\)/.source;
const OPTIONAL_HOME = /(@((0|[1-9]\d*):[\w-][\w.:=@-]*|~[1-9]\d*))?/.source;
const NAME = new RegExp(`^(?![.:=])([\\w.:=+/~-]|${BRACKETED_UUID})+${OPTIONAL_HOME}$`);

/**
 * A name that says its home, such as `order-4711@978:customer:alice`: its outcome is recorded in the group of that
 * account, wherever the account moves. Most applications do not need this.
 *
 * The result is another name than `name`, and than `name` with another home. Use the same text to retry, look up and cancel.
 *
 * @param ledger The ledger's number, not its name.
 * @param account A name, or a raw account below 2^96, such as `~42`.
 * @throws `RefusedError` if an argument is malformed, or the result has more than 255 characters.
 */
export function withHome(name: string, ledger: number, account: string): string {
  checkName(name);
  if (name.includes("@")) refuse("a name has only one home", name);
  if (!Number.isInteger(ledger) || ledger < 0 || ledger >= 2 ** 32) {
    refuse("a home needs the ledger's number, such as 978", ledger);
  }
  if (typeof account !== "string") refuse("an account is a string", account);
  const isRaw = account.startsWith("~");
  const result = isRaw ? `${name}@${account}` : `${name}@${ledger}:${account}`;
  checkName(result);
  if (isRaw && BigInt(account.slice(1)) >= 2n ** 96n) refuse("a raw account as a home is below 2^96", account);
  return result;
}

/** Throws a `RefusedError` unless a name is well-formed. */
export function checkName(name: string): void {
  if (typeof name === "string" && name.length <= 255 && NAME.test(name) && !name.includes("/.")) return;
  const rule = 'must not contain "/.", or start with ".", ":" or "="';
  refuse(`a name has 1 to 255 letters, digits and -_.:=+/~, and ${rule}`, name);
}

function refuse(rule: string, value: unknown): never {
  const shown = typeof value === "string" ? JSON.stringify(value) : String(value);
  throw new RefusedError(`invalid_request: ${rule}; got ${shown}`, "invalid_request");
}
