// The client: one method for each request of the HTTP API.

import { type ChangeStream, type ChangesOptions, type EventStream, type EventsOptions, Stream } from "./changes.js";
import { checkForms, copyBatchItem, listOf, pairs, unchanged, withAmounts, withOwnFields } from "./check.js";
import { DrachmaError, NotFinalError, RefusedError, errorOf } from "./errors.js";
import { Keys } from "./keys.js";
import { checkName } from "./names.js";
import { List } from "./list.js";
import { Call, type CallOptions, type Options, type Request, Transport } from "./transport.js";
import type * as api from "./types.js";

/** A committed transaction. */
export interface Receipt extends api.Transaction {
  outcome: "committed";
  /** Whether it had committed before the attempt that was answered. Even the first answer that you get may be a replay. */
  replayed: boolean;
}

/** Names the transaction that a capture, release or reversal applies to. */
export interface Of {
  /** The name of the earlier transaction. */
  of: string;
}

/** The result of one transaction of a batch: either `receipt` or `error`. */
export type BatchOutcome =
  { id: string; receipt: Receipt; error?: undefined } | { id: string; receipt?: undefined; error: DrachmaError };

/** Options of every list. */
export interface ListOptions extends CallOptions {
  /** The maximum number of rows in a page: 1 to 1,000. Default: 100. */
  limit?: number;
}

/** A period. Default: all time. */
export interface Period {
  /** The start, inclusive. The string `"2026-11-01"` is the start of that day in the ledger's time zone. */
  since?: Date | string;
  /** The end, exclusive. */
  until?: Date | string;
  /** Which date of a transfer counts. Default: "effective" in reports, and otherwise "posted". */
  dates?: "posted" | "effective";
}

/** The period and order of a statement. Default: all entries, oldest first. */
export interface StatementOptions extends ListOptions, Period {
  /** `desc` lists the newest entry first. */
  order?: "asc" | "desc";
}

/** The period and order of an account's updates. Default: all, oldest first. */
export type UpdatesOptions = Omit<StatementOptions, "dates">;

/** What to read of an account. Default: its present amounts and terms. */
export interface AccountOptions extends CallOptions {
  /** Only the balance of everything dated before this. */
  at?: Date | string;
  /** Which date of a transfer has to be before `at`. Default: that of posting. */
  dates?: "posted" | "effective";
  /** Adds its present metadata. */
  include?: "metadata";
}

/** Selects the transactions that match all of these. Default: all committed ones. */
export interface TransactionsOptions extends ListOptions, Period {
  /** The name or number of a ledger. */
  ledger?: string | number;
  /** An account on either side of a transfer, or one that the transaction creates. Needs `ledger`. */
  account?: string;
  /** `rejected` includes cancelled names. Default: `committed`. */
  outcome?: api.OutcomeFilter;
  /** A whole name, reference or value of metadata, in any case. A name also finds its captures, releases and reversals. */
  text?: string;
  /** Exactly this reference. */
  reference?: string;
  /** Up to 8 pairs that the metadata must have. */
  metadata?: Record<string, string>;
  /** The amount of some transfer. Needs `ledger`. */
  amount?: string;
  /** Instead of `amount`: its lower bound, inclusive. */
  minAmount?: string;
  /** Instead of `amount`: its upper bound, inclusive. */
  maxAmount?: string;
}

/** Selects and sorts accounts. Default: all, in no particular order. */
export interface AccountsOptions extends ListOptions {
  /** Only those with this code. */
  code?: number;
  /** Sorts by name, and leaves out accounts without one. */
  order?: "name";
  /** Only the names that match this pattern with at most one `*`, such as `customer:*`. They are sorted. */
  match?: string;
}

/** The lines and period of a report. Default: all postings, by the ledger's chart. */
export interface ReportOptions extends CallOptions, Period {
  /** What a line is: a line of the chart, an account code, or an account name. Default: `chart`, or with `depth`, `name`. */
  by?: "chart" | "code" | "name";
  /** Joins the names that share their first `depth` segments, which colons separate. */
  depth?: number;
  /** Only the accounts whose name matches this pattern with at most one `*`, such as `customer:*`. */
  match?: string;
  /** Only the accounts of the chart's line with this label, or `unassigned`. They get the line's sign. */
  line?: string;
  /** `false` leaves out `opening` and `closing`, which is much faster for a period long ago. */
  balances?: boolean;
  /** `true` reads the postings even if a closing has kept their totals. */
  recompute?: boolean;
}

type Query = Record<string, string | number | boolean | Date | Record<string, string> | undefined>;

/**
 * A client of a Drachma cluster. One serves a whole process.
 *
 * Every method retries until it has an answer or its time is up, and throws a `DrachmaError` unless it succeeds.
 */
export class Drachma {
  /** Keys, with their transactions, lists, watches and locks. */
  readonly keys: Keys;
  readonly #transport: Transport;

  /** Sends nothing. Throws a `TypeError` if an option is malformed. */
  constructor(options: Options) {
    this.#transport = new Transport(options);
    this.keys = new Keys(this.#transport);
  }

  /**
   * Makes a payment, or with `hold` reserves one. It takes effect at most once, however often you call this with its name.
   * With `update`, it freezes accounts, or sets their overdraft limits and metadata; it then needs no transfers.
   *
   * @param name Identifies the transaction for good, such as `order-4711`. Derive it from the business event, or store it
   * before you call. It has 1 to 255 letters, digits and `-_.:=+/~`, and must not start with `.`, `:` or `=`.
   * @throws `RejectedError` if it will never commit; `ConflictError` if the name belongs to another request;
   * `RefusedError` if the request is invalid or not allowed; `NotFinalError` if the outcome is not known.
   */
  async pay(name: string, request: api.TransactionRequest, options?: CallOptions): Promise<Receipt> {
    return this.#transact(name, "/transactions", request, options);
  }

  /** Posts a hold, in `full` or by `amounts`, and releases the rest. `name` is the capture's own. Throws like `pay`. */
  async capture(name: string, request: Of & api.AmountsRequest, options?: CallOptions): Promise<Receipt> {
    const { of, ...body } = withOwnFields("request", request);
    return this.#transact(name, path`/transactions/${of}/capture`, withAmounts(body), options);
  }

  /** Releases a hold. `name` is the release's own. Throws like `pay`. */
  async release(name: string, request: Of & api.TransactionRequest, options?: CallOptions): Promise<Receipt> {
    const { of, ...body } = withOwnFields("request", request);
    return this.#transact(name, path`/transactions/${of}/release`, body, options);
  }

  /**
   * Pays back a payment or a capture, in `full` or by `amounts`. All reversals of a transfer together never exceed it.
   * `name` is the reversal's own. Throws like `pay`.
   */
  async reverse(name: string, request: Of & api.AmountsRequest, options?: CallOptions): Promise<Receipt> {
    const { of, ...body } = withOwnFields("request", request);
    return this.#transact(name, path`/transactions/${of}/reverse`, withAmounts(body), options);
  }

  /**
   * Forces a final outcome after a `NotFinalError`. If it returns, the name will never commit. It undoes nothing.
   *
   * @throws `AlreadyCommittedError` if it is too late.
   */
  async cancel(name: string, options?: CallOptions): Promise<api.Cancellation> {
    return this.#send({ method: "POST", path: path`/transactions/${name}/cancel`, writes: true }, options);
  }

  /**
   * Makes up to 1,000 independent payments, in any order, and repeats those that have no final answer.
   *
   * @returns One result for each transaction, in the same order. Check each: a failed payment does not throw.
   * @throws `RefusedError` if the batch is refused as a whole, so that none of it had an effect.
   */
  async batch(transactions: readonly api.BatchItem[], options?: CallOptions): Promise<BatchOutcome[]> {
    let open = listOf("transactions", transactions).map((item, index) => ({ item: copyBatchItem(item, index), index }));
    const call = new Call(this.#transport, options);
    const outcomes: BatchOutcome[] = [];
    try {
      while (open.length > 0) {
        const body: api.BatchRequest = { transactions: open.map(({ item }) => item) };
        const answer = await call.send<api.BatchResponse>({ method: "POST", path: "/batch", body, writes: true });
        open = open.filter(({ item, index }, position) => {
          const result = answer.body.results?.[position];
          outcomes[index] = outcomeOf(item.id, result, call.inDoubt);
          return result?.problem?.outcome === "unknown";
        });
        call.inDoubt = call.waitsForGroup = true;
        if (open.length > 0 && !(await call.pause())) break;
      }
    } catch (error) {
      if (!(error instanceof NotFinalError)) throw error;
      for (const { item, index } of open) outcomes[index] = { id: item.id, error };
    }
    return outcomes;
  }

  /**
   * The record of a name, also if it was rejected, with the state of its hold and the amounts reversed.
   *
   * @throws `RefusedError` with the code `no_such_transaction` if it has none. That is not final: only `cancel` is.
   */
  async transaction(name: string, options?: CallOptions): Promise<api.Transaction> {
    return this.#get(path`/transactions/${name}`, {}, options);
  }

  /** Named transactions, newest first. A `page()` that is not the last says in `searched_to` how far it got. */
  transactions(options: TransactionsOptions = {}): List<api.TransactionPage> {
    // Without an outcome, a reference alone would be a `search`.
    const { ledger, account, outcome = "committed", text, reference, metadata, since, until, dates } = options;
    const amounts = { amount: options.amount, min_amount: options.minAmount, max_amount: options.maxAmount };
    const filter = { ledger, account, outcome, text, reference, metadata, since, until, dates, ...amounts };
    return this.#list("/transactions", filter, options);
  }

  /** The transactions with a reference that have posted or reserved money, in no particular order. */
  search(reference: string, options?: ListOptions): List<api.TransactionPage> {
    return this.#list("/transactions", { reference }, options);
  }

  /** Defines a ledger for good. Repeating it with the same content is harmless. */
  async defineLedger(ledger: string, request: api.LedgerRequest, options?: CallOptions): Promise<api.Ledger> {
    return this.#send({ method: "PUT", path: path`/ledgers/${ledger}`, body: request, writes: true }, options);
  }

  /** A ledger's definition. */
  async ledger(ledger: string, options?: CallOptions): Promise<api.Ledger> {
    return this.#get(path`/ledgers/${ledger}`, {}, options);
  }

  /** The ledgers that the user may read. */
  ledgers(options?: ListOptions): List<api.LedgerPage> {
    return this.#list("/ledgers", {}, options);
  }

  /** Who has set a ledger's chart or time zone, or closed a period, newest first. */
  ledgerUpdates(ledger: string, options?: ListOptions): List<api.LedgerUpdatePage> {
    return this.#list(path`/ledgers/${ledger}/updates`, {}, options);
  }

  /** A ledger's debits, credits and balance by account code, at one moment. It reads every account. */
  async trialBalance(ledger: string, options?: CallOptions): Promise<api.TrialBalance> {
    return this.#get(path`/ledgers/${ledger}/trial-balance`, {}, options);
  }

  /**
   * A ledger's chart of accounts.
   *
   * @throws `RefusedError` with the code `no_such_chart` if it has none.
   */
  async chart(ledger: string, options?: CallOptions): Promise<api.Chart> {
    return this.#get(path`/ledgers/${ledger}/chart`, {}, options);
  }

  /** Replaces a ledger's chart; closed periods keep theirs. An account belongs to the first line that it matches. */
  async setChart(ledger: string, chart: api.Chart, options?: CallOptions): Promise<api.Chart> {
    return this.#send({ method: "PUT", path: path`/ledgers/${ledger}/chart`, body: chart, writes: true }, options);
  }

  /**
   * A ledger's balances, debits and credits in up to 10,000 lines, at one moment.
   *
   * For a long history, raise `timeoutMs`: one attempt gets all of it, up to 15 minutes. Beyond 5 minutes you also need
   * your own `fetch`, because that of Node.js gives up then.
   */
  async report(ledger: string, options: ReportOptions = {}): Promise<api.Report> {
    return this.#send(report(ledger, options), options);
  }

  /** The lines of a `report` as a CSV file with a header row. */
  async reportCsv(ledger: string, options: ReportOptions = {}): Promise<string> {
    return this.#send(report(ledger, options, "csv"), options);
  }

  /**
   * Closes a ledger's periods before a past date, for good. Transfers with an earlier effective date are then rejected
   * with `period_closed`. Repeating it is harmless. `dry_run` only shows the moment and the figures. It takes as long as
   * a few reports, so raise `timeoutMs`; the cluster finishes an accepted closing even if the call ends.
   *
   * @throws `RefusedError` with the code `already_closed` if a later date is closed.
   */
  async closePeriod(ledger: string, body: api.ClosePeriodRequest, options?: CallOptions): Promise<api.ClosedPeriod> {
    const url = path`/ledgers/${ledger}/close-period`;
    return this.#send({ method: "POST", path: url, body, writes: true, isLong: true }, options);
  }

  /** The date before which a ledger's periods are closed, if any are. */
  async closing(ledger: string, options?: CallOptions): Promise<api.Closing> {
    return this.#get(path`/ledgers/${ledger}/closing`, {}, options);
  }

  /** Creates an account, by default without overdraft. Repeating it with the same content is harmless. */
  async createAccount(
    ledger: string,
    name: string,
    body: api.AccountRequest = {},
    options?: CallOptions,
  ): Promise<api.Account> {
    return this.#send({ method: "PUT", path: account(ledger, name), body, writes: true }, options);
  }

  /** An account with its amounts, its freeze and its overdraft limit. */
  async account(ledger: string, name: string, options?: AccountOptions): Promise<api.Account> {
    const { at, dates, include } = options ?? {};
    return this.#get(account(ledger, name), { at, dates, include }, options);
  }

  /** Closes an account, so that it accepts no transfers. It must have a balance of zero and no holds. */
  async closeAccount(ledger: string, name: string, options?: CallOptions): Promise<api.Account> {
    return this.#send({ method: "PATCH", path: account(ledger, name), body: { closed: true }, writes: true }, options);
  }

  /** Opens a closed account again. */
  async openAccount(ledger: string, name: string, options?: CallOptions): Promise<api.Account> {
    return this.#send({ method: "PATCH", path: account(ledger, name), body: { closed: false }, writes: true }, options);
  }

  /** A ledger's accounts. */
  accounts(ledger: string, options: AccountsOptions = {}): List<api.AccountPage> {
    const { code, order, match } = options;
    return this.#list(path`/ledgers/${ledger}/accounts`, { code, order, match }, options);
  }

  /** An account's entries. Each `page()` also has the period's opening and closing balance. */
  statement(ledger: string, name: string, options: StatementOptions = {}): List<api.Statement> {
    const { since, until, dates, order } = options;
    return this.#list(`${account(ledger, name)}/entries`, { since, until, dates, order }, options);
  }

  /**
   * All entries of a period as a CSV file with a header row. For a large file, raise `timeoutMs`.
   *
   * @throws `RefusedError` with the code `too_many_lines` if there are more than 100,000.
   */
  async statementCsv(ledger: string, name: string, options: Omit<StatementOptions, "limit"> = {}): Promise<string> {
    const { since, until, dates, order } = options;
    const url = `${account(ledger, name)}/entries${query({ since, until, dates, order, format: "csv" })}`;
    return this.#send({ method: "GET", path: url, returns: "csv", isLong: true }, options);
  }

  /** The changes of an account's freeze, overdraft limit and metadata, and who has made them. */
  updates(ledger: string, name: string, options: UpdatesOptions = {}): List<api.UpdatePage> {
    const { since, until, order } = options;
    return this.#list(`${account(ledger, name)}/updates`, { since, until, order }, options);
  }

  /** An account's open holds, from it and for it. */
  holds(ledger: string, name: string, options?: ListOptions): List<api.HoldPage> {
    return this.#list(`${account(ledger, name)}/holds`, {}, options);
  }

  /** Reads accounts, keys and ranges of keys in one consistent snapshot. */
  async read(request: api.ReadsRequest, options?: CallOptions): Promise<api.ReadsResponse> {
    return this.#send({ method: "POST", path: "/reads", body: request }, options);
  }

  /**
   * The stream of the changes that the user may read. `timeoutMs` applies to each page, and must be at least 2,000.
   *
   * Reading it throws `KeysTrimmedError`, `CursorDivergedError` or `RefusedError`, and `NotFinalError` if no node
   * answers in time or `signal` aborts. After that one, continue from your last cursor.
   */
  changes(options: ChangesOptions = {}): ChangeStream {
    const { ledger, account, code, keys, limit } = options;
    const page = this.#poll<api.ChangePage>("/changes", { ledger, account, code, keys, limit }, options);
    return new Stream(page, (it) => it.transactions, options.from);
  }

  /** The same stream as events, with names, decimal amounts and metadata. It waits and throws like `changes`. */
  events(options: EventsOptions = {}): EventStream {
    const { ledger, account, code, types, balances, limit } = options;
    const page = this.#poll<api.EventPage>(
      "/events",
      { ledger, account, code, type: types?.join(), balances, limit },
      options,
    );
    return new Stream(page, (it) => it.data, options.from);
  }

  /** The token's user and rights, and the cluster's id. */
  async whoami(options?: CallOptions): Promise<api.Whoami> {
    return this.#get("/whoami", {}, options);
  }

  /** For operators: the state of nodes, groups and shards, and the last `activity` seconds of traffic. */
  async cluster(options?: CallOptions & { activity?: number }): Promise<api.ClusterReport> {
    return this.#get("/cluster", { activity: options?.activity }, options);
  }

  /** Succeeds if an endpoint responds. That says nothing about the groups. */
  async health(options?: CallOptions): Promise<api.Health> {
    return this.#get("/health", {}, options);
  }

  async #transact(name: string, path: string, body: api.TransactionRequest, options?: CallOptions): Promise<Receipt> {
    // A header would lose the spaces or quotes around a name, and so name another transaction.
    checkName(name);
    checkForms(body);
    const call = new Call(this.#transport, options);
    const answer = await call.send<Receipt>({ method: "POST", path, body, name, writes: true });
    return { ...answer.body, replayed: answer.headers.get("Idempotent-Replayed") === "true" };
  }

  async #send<Body>(request: Request, options?: CallOptions): Promise<Body> {
    return (await new Call(this.#transport, options).send<Body>(request)).body;
  }

  async #get<Body>(path: string, filter: Query, options?: CallOptions): Promise<Body> {
    return this.#send({ method: "GET", path: path + query(filter) }, options);
  }

  #poll<Page>(path: string, filter: Query, options: CallOptions): (from?: string) => Promise<Page> {
    return async (from) => this.#send({ method: "GET", path: path + query({ from, ...filter }), polls: true }, options);
  }

  #list<Page extends { data: unknown[]; next: string | null }>(
    path: string,
    filter: Query,
    options?: ListOptions,
  ): List<Page> {
    return new List((cursor) => this.#get(path, { ...filter, limit: options?.limit, cursor }, options));
  }
}

function outcomeOf(id: string, result: api.BatchResult | undefined, inDoubt: boolean): BatchOutcome {
  if (result?.id === id && result.problem) return { id, error: errorOf(result.problem, inDoubt) };
  if (result?.id === id && result.transaction?.outcome === "committed") {
    return { id, receipt: { ...result.transaction, outcome: "committed", replayed: result.replayed } };
  }
  return { id, error: new NotFinalError(`The response has no result for ${id}`, "no_response") };
}

/** Builds a path in which no name can address anything else, as `a?b` or `..` would. */
function path(parts: TemplateStringsArray, ...names: string[]): string {
  const escape = (name: string) => {
    if (typeof name === "string" && /^[\w+/~{(-][ -~]*$/.test(name)) return encodeURIComponent(name);
    throw new RefusedError(`invalid_request: ${JSON.stringify(name)} is not a name`, "invalid_request");
  };
  return String.raw(parts, ...names.map(escape));
}

function account(ledger: string, name: string): string {
  return path`/ledgers/${ledger}/accounts/${name}`;
}

function report(ledger: string, options: ReportOptions, format?: "csv"): Request {
  const { by, depth, match, line, since, until, dates, balances, recompute } = options;
  const parameters = query({ by, depth, match, line, since, until, dates, balances, recompute, format });
  return { method: "GET", path: path`/ledgers/${ledger}/report` + parameters, isLong: true, returns: format };
}

function query(values: Query): string {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(values)) {
    unchanged(name, value);
    if (value instanceof Date) parameters.set(name, value.toISOString());
    else if (typeof value === "object")
      for (const [key, text] of pairs(name, value)) parameters.set(`${name}[${key}]`, text);
    else if (value !== undefined) parameters.set(name, String(value));
  }
  return `?${parameters}`.replace(/^\?$/, "");
}
