// Makes the calls of the tests in clients/tests with the TypeScript client.

import { createInterface } from "node:readline";
import {
  AlreadyCommittedError,
  type AmountsRequest,
  type ChartLine,
  Drachma,
  DrachmaError,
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
  const drachma = clients.get(token) ?? new Drachma({ endpoints: urls, token });
  clients.set(token, drachma);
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

const running: ReturnType<typeof answer>[] = [];
for await (const text of createInterface(process.stdin)) {
  const line = JSON.parse(text);
  if (line.copies) {
    for (let index = 0; index < line.copies; index++) running.push(answer({ ...line, key: line.key + index }));
    console.log("{}");
  } else if (line.call === "join") {
    const counts: Record<string, number> = {};
    for (const { outcome = "" } of await Promise.all(running.splice(0))) counts[outcome] = (counts[outcome] ?? 0) + 1;
    console.log(JSON.stringify(counts));
  } else {
    console.log(JSON.stringify(await answer(line)));
  }
}
