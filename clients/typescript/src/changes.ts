// The change stream.

import type { CallOptions } from "./transport.js";
import type { ChangePage, ChangeTransaction } from "./types.js";

/** Where to read the change stream, and which changes. Default: all changes of ledgers, from the start. */
export interface ChangesOptions extends CallOptions {
  /** A stored cursor, `start` or `now`. Continue a cursor with the filter that it came from. */
  from?: string;
  /** Only this ledger: its name or number. */
  ledger?: string | number;
  /** Only this account: its name if `ledger` is a name, otherwise its number. */
  account?: string;
  /** Only the transfers, holds and new accounts with this code. */
  code?: number;
  /** Adds the changes of the keys with this prefix; `""` means all keys. */
  keys?: string;
  /** The maximum number of transactions in a page. Default: 1,000. */
  limit?: number;
}

/**
 * The change stream. `for await` yields its transactions in order, and waits for new ones until it fails or you leave
 * the loop. Store a transaction's `cursor` together with your results, and each change takes effect exactly once.
 */
export class ChangeStream {
  readonly #fetch: (from?: string) => Promise<ChangePage>;
  readonly #from: string | undefined;

  constructor(fetch: (from?: string) => Promise<ChangePage>, from?: string) {
    this.#fetch = fetch;
    this.#from = from;
  }

  /** Fetches the first page, or the one after a cursor. If there is nothing new, it waits a few seconds for it. */
  page(cursor = this.#from): Promise<ChangePage> {
    return this.#fetch(cursor);
  }

  /** Yields all pages. Empty ones advance the cursor, too. Without `has_more`, the reader has caught up. */
  async *pages(): AsyncGenerator<ChangePage, never, undefined> {
    for (let cursor = this.#from; ;) {
      const page = await this.page(cursor);
      cursor = page.cursor;
      yield page;
    }
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<ChangeTransaction, void, undefined> {
    for await (const page of this.pages()) yield* page.transactions;
  }
}
