// The change stream, and its events.

import type { CallOptions } from "./transport.js";
import type { ChangePage, ChangeTransaction, Event, EventPage, EventType } from "./types.js";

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

/** Where to read events, and which. Default: all that the user may read, from the start. */
export interface EventsOptions extends Omit<ChangesOptions, "keys"> {
  /** Only this account of `ledger`. */
  account?: string;
  /** Only the events of these types; at least one. */
  types?: readonly EventType[];
  /** Adds to each page the present `accounts` of its events that match this pattern, such as `card:*`. */
  balances?: string;
  /** The number of events after which a page ends with the current transaction. Default and maximum: 1,000. */
  limit?: number;
}

/** The change stream. Store a transaction's `cursor` together with your results, and each change takes effect exactly once. */
export type ChangeStream = Stream<ChangePage, ChangeTransaction>;

/** Events. Resuming at an event's `cursor` loses none, but may repeat those of its transaction, with the same `id`. */
export type EventStream = Stream<EventPage, Event>;

/** A stream. `for await` yields its rows in order, and waits for new ones until it fails or you leave the loop. */
export class Stream<Page extends { cursor: string }, Row> {
  readonly #fetch: (from?: string) => Promise<Page>;
  readonly #rows: (page: Page) => Row[];
  readonly #from: string | undefined;

  constructor(fetch: (from?: string) => Promise<Page>, rows: (page: Page) => Row[], from?: string) {
    this.#fetch = fetch;
    this.#rows = rows;
    this.#from = from;
  }

  /** Fetches the first page, or the one after a cursor. If there is nothing new, it waits a few seconds for it. */
  page(cursor = this.#from): Promise<Page> {
    return this.#fetch(cursor);
  }

  /** Yields all pages. Empty ones advance the cursor, too. Without `has_more`, the reader has caught up. */
  async *pages(): AsyncGenerator<Page, never, undefined> {
    for (let cursor = this.#from; ;) {
      const page = await this.page(cursor);
      cursor = page.cursor;
      yield page;
    }
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Row, void, undefined> {
    for await (const page of this.pages()) yield* this.#rows(page);
  }
}
