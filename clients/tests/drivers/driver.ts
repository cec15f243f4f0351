// Makes the calls of the tests in clients/tests with the TypeScript client.

import { createInterface } from "node:readline";
import { AlreadyCommittedError, type AmountsRequest, Drachma, DrachmaError, type Transaction } from "drachma";

interface Line {
  urls: string[];
  token: string;
  timeout_ms: number;
  call: "pay" | "capture" | "release" | "reverse" | "cancel" | "get" | "statement" | "changes";
  key: string;
  of: string;
  body: AmountsRequest;
}

const clients = new Map<string, Drachma>();
const amounts = (rows: { amount: string }[]) => rows.map((row) => row.amount);
const shown = (transaction: Transaction) => ({ ...transaction, amounts: amounts(transaction.transfers) });

async function call({ urls, token, timeout_ms, call, key, of, body }: Line): Promise<object> {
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
      return { outcome: "read", amounts: amounts(await drachma.statement("EUR", key, { limit: 2 }).toArray()) };
    case "changes": {
      const transactions = [];
      for await (const it of drachma.changes({ from: of, ledger: "STREAM", keys: "stream/", limit: 2, ...options })) {
        const changes = it.changes.map(({ type, amount }) => `${type} ${amount ?? ""}`);
        transactions.push({ cursor: it.cursor, name: it.name, changes });
        if (it.name === key) break;
      }
      return { transactions };
    }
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
