// Makes the calls of the tests in clients/tests with the TypeScript client.

import { once } from "node:events";
import { createInterface } from "node:readline";
import {
  AlreadyCommittedError,
  type AmountsRequest,
  type ChartLine,
  Drachma,
  DrachmaError,
  type KeyChange,
  type KeyView,
  type Lock,
  type Transaction,
} from "drachma";

interface Line {
  urls: string[];
  token: string;
  timeout_ms: number;
  call:
    | "pay"
    | "capture"
    | "release"
    | "reverse"
    | "cancel"
    | "get"
    | "statement"
    | "changes"
    | "list"
    | "events"
    | "chart"
    | "report"
    | "accounts"
    | "account"
    | "updates"
    | "close"
    | "closing";
  ledger: string;
  key: string;
  of: string;
  body: AmountsRequest;
  query: { min_amount?: string; max_amount?: string; before: string };
  lines: ChartLine[] | null;
  from: string;
  count: number;
}

const clients = new Map<string, Drachma>();
const clientOf = (endpoints: string[], token: string) =>
  clients.getOrInsertComputed(token, () => new Drachma({ endpoints, token }));
const amounts = (rows: { amount: string }[]) => rows.map((row) => row.amount);
const moved = (rows: { amount: string; forced?: boolean }[]) => ({
  amounts: amounts(rows),
  forced: rows.map((row) => row.forced ?? false),
});
const shown = (transaction: Transaction) => ({ ...transaction, ...moved(transaction.transfers) });
const row = (...cells: unknown[]) => cells.map((cell) => cell ?? "-").join(" ");

async function call({
  urls,
  token,
  timeout_ms,
  call,
  ledger,
  key,
  of,
  body,
  query,
  lines,
  from,
  count,
}: Line): Promise<object> {
  const drachma = clientOf(urls, token);
  const options = { timeoutMs: timeout_ms };
  switch (call) {
    case "pay":
      return shown(await drachma.pay(key, body, options));
    case "get":
      return shown(await drachma.transaction(key, options));
    case "cancel":
      return drachma.cancel(key, options);
    case "statement":
      return { outcome: "read", ...moved(await drachma.statement(ledger, key, { limit: 2 }).toArray()) };
    case "changes": {
      const transactions = [];
      for await (const it of drachma.changes({ from: of, ledger: "STREAM", keys: "stream/", limit: 2, ...options })) {
        const changes = it.changes.map(({ type, amount }) => `${type} ${amount ?? ""}`);
        transactions.push({ cursor: it.cursor, name: it.name, changes });
        if (it.name === key) break;
      }
      return { transactions };
    }
    case "list": {
      const bounds = { minAmount: query.min_amount, maxAmount: query.max_amount };
      const found = await drachma.transactions({ ...query, ...bounds, limit: 2 }).toArray();
      return { outcome: "read", rows: found.map((it) => row(it.id, it.code ?? it.outcome, ...amounts(it.transfers))) };
    }
    case "events": {
      const [rows, balances] = [[] as string[], new Set<string>()];
      for await (const { data, accounts, cursor } of drachma.events({ ...query, from, limit: 2, ...options }).pages()) {
        for (const { type, data: it } of data)
          rows.push(row(type, it.id ?? it.name, it.reference, ...amounts(it.transfers ?? [])));
        for (const it of accounts ?? []) balances.add(row(it.name, it.balance));
        if (rows.length >= count) return { outcome: "read", rows, balances: [...balances], cursor };
      }
      throw new Error("the stream has ended");
    }
    case "chart": {
      const chart = await (lines ? drachma.setChart(ledger, { lines }) : drachma.chart(ledger));
      return { outcome: "read", rows: chart.lines.map((it) => row(it.label, it.type, it.match, it.code)) };
    }
    case "report": {
      const { lines, totals, complete } = await drachma.report(ledger, { ...query, ...options });
      const rows = lines.map((it) => row(it.label, it.opening, it.debits, it.credits, it.change, it.closing));
      return { outcome: "read", rows, earnings: totals.earnings?.change, complete };
    }
    case "accounts": {
      const accounts = await drachma.accounts(ledger, { ...query, limit: 3 }).toArray();
      return { outcome: "read", rows: accounts.map((it) => row(it.name, it.balance)) };
    }
    case "account": {
      const it = await drachma.account(ledger, key, { include: "metadata" });
      const pairs = Object.entries(it.metadata!).map((pair) => row(...pair));
      return { outcome: "read", rows: [row(it.frozen, it.overdraft_limit, it.spendable), ...pairs.sort()] };
    }
    case "updates": {
      const found = await drachma.updates(ledger, key, { limit: 2 }).toArray();
      const rows = found.map((it) => row(it.transaction, it.by, it.after.frozen, it.after.overdraft_limit));
      return { outcome: "read", rows };
    }
    case "close": {
      const { closed_before, preview } = await drachma.closePeriod(ledger, query, options);
      return { outcome: "closed", before: closed_before, preview: preview !== undefined };
    }
    case "closing":
      return { outcome: "read", before: (await drachma.closing(ledger)).closed_before };
    default:
      return shown(await drachma[call](key, { of, ...body }, options));
  }
}

const answer = (line: Line): Promise<{ outcome?: string }> =>
  call(line).catch((error) => {
    if (!(error instanceof DrachmaError)) throw error;
    const outcome = error instanceof AlreadyCommittedError ? "already_committed" : error.outcome;
    return { outcome, code: error.code, account: error.problem?.account, message: error.message };
  });

interface KeyLine extends Pick<Line, "urls" | "token" | "key" | "count"> {
  action: string;
  value: string;
  other: string;
  ttl_ms?: number;
  if_revision?: string;
  if_absent?: boolean;
  delta: number;
  name: string;
  debit: string;
  credit: string;
}

let watch: AsyncIterator<KeyView, never>;
let lock: Lock;
const keyRow = ({ keyBytes, entry }: KeyChange) => keyBytes.toHex() + (entry ? `=${entry.value.toHex()}` : "");
const changes = async () => (await watch.next()).value.changes.map(keyRow);

/** Makes the calls of test_keys.py. */
async function callKeys(line: KeyLine): Promise<object | void> {
  const drachma = clientOf(line.urls, line.token);
  const [keys, key, value] = [drachma.keys, Uint8Array.fromHex(line.key), Uint8Array.fromHex(line.value)];
  const condition = line.if_revision ? { ifRevision: BigInt(line.if_revision) } : { ifAbsent: line.if_absent };
  switch (line.action) {
    case "get": {
      const it = await keys.get(key);
      return it && { value: it.value.toHex(), revision: String(it.revision), expires: it.expiresAt !== undefined };
    }
    case "put":
      return { revision: String(await keys.put(key, value, { ttlMs: line.ttl_ms, ...condition })) };
    case "delete":
      return void (await keys.delete(key, "ifRevision" in condition ? condition : {}));
    case "add":
      return { number: String(await keys.add(key, line.delta)) };
    case "transact": {
      const other = Uint8Array.fromHex(line.other);
      const { revision, results, reads } = await keys.transact({
        conditions: [{ key, revision: condition.ifRevision! }],
        writes: [
          { key, append: value },
          { key: other, add: 2 },
        ],
        reads: [key, other],
      });
      const numbers = results?.map((it) => Number(it.number ?? it.length));
      return { revision: String(revision), results: numbers, reads: reads?.map((it) => it?.value.toHex()) };
    }
    case "list":
      return { rows: await Array.fromAsync(keys.list(key), (entry) => keyRow({ ...entry, entry })) };
    case "watch":
      watch = keys.watch(key)[Symbol.asyncIterator]();
      return { rows: await changes() };
    case "changes": {
      const rows = [];
      while (rows.length < line.count) rows.push(...(await changes()));
      return { rows };
    }
    case "lock":
    case "try_lock": {
      const waitMs = line.action === "lock" ? undefined : 0;
      lock = await keys.lock(key, { ttlMs: line.ttl_ms!, holder: new TextDecoder().decode(value), waitMs });
      return { token: String(lock.token) };
    }
    case "pay": {
      const transfers = [{ ledger: "EUR", from: line.debit, to: line.credit, amount: "1.00" }];
      return void (await drachma.pay(line.name, { transfers, conditions: [lock.condition] }));
    }
    case "wait_lost":
      return void (lock.signal.aborted || (await once(lock.signal, "abort")));
    default:
      return lock.release();
  }
}

const answerKeys = (line: KeyLine) =>
  callKeys(line).then(
    (result) => ({ outcome: "done", ...result }),
    (error) => {
      if (!(error instanceof DrachmaError)) throw error;
      const { outcome, code, message } = error;
      if (code === "precondition_failed" && outcome === "rejected") return { outcome: "condition_failed" };
      return outcome === "rejected" ? { outcome, code } : outcome === "refused" ? { outcome } : { outcome, message };
    },
  );

const running: ReturnType<typeof answer>[] = [];
for await (const text of createInterface(process.stdin)) {
  const line = JSON.parse(text);
  if (line.copies) {
    for (let index = 0; index < line.copies; index++) running.push(answer({ ...line, key: line.key + index }));
    console.log("{}");
  } else if (line.call === "keys") {
    console.log(JSON.stringify(await answerKeys(line)));
  } else if (line.call === "join") {
    const counts: Record<string, number> = {};
    for (const { outcome = "" } of await Promise.all(running.splice(0))) counts[outcome] = (counts[outcome] ?? 0) + 1;
    console.log(JSON.stringify(counts));
  } else {
    console.log(JSON.stringify(await answer(line)));
  }
}
