// Lists that are fetched page by page.

/** A list. `for await` yields all its rows, and fetches each page when it is needed. */
export class List<Page extends { data: unknown[]; next: string | null }> {
  readonly #fetch: (cursor?: string) => Promise<Page>;

  constructor(fetch: (cursor?: string) => Promise<Page>) {
    this.#fetch = fetch;
  }

  /** Fetches the first page, or the one at an earlier page's `next`. A page may be empty: only a `next` of `null` ends the list. */
  page(cursor?: string): Promise<Page> {
    return this.#fetch(cursor);
  }

  /** Fetches all rows. */
  async toArray(): Promise<Page["data"][number][]> {
    const rows = [];
    for await (const row of this) rows.push(row);
    return rows;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Page["data"][number], void, undefined> {
    let cursor: string | undefined;
    do {
      const page = await this.page(cursor);
      yield* page.data as Page["data"][number][];
      cursor = page.next ?? undefined;
    } while (cursor !== undefined);
  }
}
