// Follows the keys with a prefix.

import { type Data, type KeyEntry, type KeyRequests, decoded, entryOf } from "./key-requests.js";
import type { CallOptions } from "./transport.js";

/** A key's new entry, or `undefined` if it was deleted or has expired. */
export interface KeyChange extends Pick<KeyEntry, "key" | "keyBytes"> {
  entry: KeyEntry | undefined;
}

/** What a watch yields. */
export interface KeyView {
  /** All present keys, in no particular order. Read them before you ask for the next view. */
  readonly entries: KeyEntry[];
  /** The changes since the previous view, in order. */
  changes: KeyChange[];
}

/** An endless sequence of views, for `for await`. After an error, iterate it again to continue. */
export class KeyWatch {
  readonly #requests: KeyRequests;
  readonly #prefix: Data;
  readonly #options: CallOptions | undefined;
  /** By the hexadecimal digits of their keys. */
  #entries = new Map<string, KeyEntry>();
  /** `undefined` while the keys have to be listed. */
  #cursor: string | undefined;
  #hasBegun = false;

  constructor(requests: KeyRequests, prefix: Data, options?: CallOptions) {
    this.#requests = requests;
    this.#prefix = prefix;
    this.#options = options;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<KeyView, never, undefined> {
    for (;;) {
      const changes = await (this.#cursor === undefined ? this.#list() : this.#follow(this.#cursor));
      if (changes.length === 0 && this.#hasBegun) continue;
      this.#hasBegun = true;
      const entries = this.#entries;
      yield {
        changes,
        get entries() {
          return [...entries.values()];
        },
      };
    }
  }

  async #list(): Promise<KeyChange[]> {
    const found = new Map<string, KeyEntry>();
    let cursor: string | undefined;
    for await (const page of this.#requests.pages(this.#prefix, true, this.#options)) {
      cursor ??= page.watch;
      for (const entry of page.data.map(entryOf)) if (entry) found.set(entry.keyBytes.toHex(), entry);
    }
    const changes: KeyChange[] = [];
    for (const id of [...this.#entries.keys()].sort()) {
      if (!found.has(id)) changes.push(change(this.#entries.get(id)!, undefined));
    }
    for (const [id, entry] of found) {
      // After a restore, an entry may also have gone back to a lower revision.
      if (entry.revision !== this.#entries.get(id)?.revision) changes.push(change(entry, entry));
    }
    this.#entries = found;
    this.#cursor = cursor;
    return changes;
  }

  async #follow(cursor: string): Promise<KeyChange[]> {
    const page = await this.#requests.changes(this.#prefix, cursor, this.#options);
    this.#cursor = page?.watch;
    const changes: KeyChange[] = [];
    for (const row of page?.data ?? []) {
      const id = decoded(row, row.key).toHex();
      const [known, entry] = [this.#entries.get(id), entryOf(row)];
      // The cursor is older than the list, which may have shown this change already.
      if (known && BigInt(row.revision!) <= known.revision) continue;
      if (entry) {
        this.#entries.set(id, entry);
        changes.push(change(entry, entry));
      } else if (known) {
        this.#entries.delete(id);
        changes.push(change(known, undefined));
      }
    }
    return changes;
  }
}

function change({ key, keyBytes }: KeyEntry, entry: KeyEntry | undefined): KeyChange {
  return { key, keyBytes, entry };
}
