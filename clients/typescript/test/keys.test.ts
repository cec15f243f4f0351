// Tests keys against a fake node. The tests on a real cluster are in clients/tests/test_keys.py.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { NotFinalError, RefusedError, ResultLostError } from "drachma";
import { type Response, type Seen, fake } from "./fake.ts";

const problem = (status: number, code: string, outcome = "refused") => ({ status, body: { code, outcome } });
const written = (revision: number) => ({ body: { revision: String(revision) } });
const value = (body: Response["body"], revision: number) => ({
  headers: { "Drachma-Cluster": "c1", ETag: `"${revision}"` },
  body,
});
const cut: Response = { fault: "cut" };
const unavailable = problem(503, "unavailable", "unknown");
const stale = problem(412, "precondition_failed");

/** Each row is a key and its revision, and a value unless it was deleted. */
function page(rows: string[], cursors: { next?: string; watch?: string }): Response {
  const data = rows.map((row) => row.split(" ")).map(([key, revision, value]) => ({ key, revision, value }));
  return { body: { data, next: null, ...cursors } };
}

function summary({ request: { method, headers } }: Seen): string {
  const condition = headers["if-match"] ?? headers["if-none-match"];
  return [method, condition, headers["idempotency-key"] && "once"].filter(Boolean).join(" ");
}

test("a mistake with keys is refused, and nothing is sent", async (t) => {
  const { drachma, seen } = await fake(t, [written(1)]);
  const { keys } = drachma;
  for (const call of [
    () => keys.get(""),
    () => keys.get("\ud83d"),
    () => keys.put("k", 7 as never),
    () => keys.put("k", "v", { ttlMs: 0 }),
    () => keys.put("k", "v", { ifRevision: undefined }),
    () => keys.put("k", "v", { ifRevision: 1n, ifAbsent: true }),
    () => keys.delete("k", { ifRevision: (2 ** 60) as never }),
    () => keys.add("k", 0.5),
    () => keys.add("k", 1, { idempotencyKey: "" }),
    () => keys.transact({ writes: [{ key: "k", put: "v", ttlMs: NaN }] }),
    () => keys.lock("k", undefined as never),
    () => keys.lock("k", { ttlMs: 1_000, wait: 1 } as never),
    () => keys.put("k", "v", { ttl: 1 } as never),
    () => keys.delete("k", { ifAbsent: true } as never),
    () => keys.add("k", 1, { ifRevision: 1n } as never),
  ]) {
    await assert.rejects(call, RefusedError, String(call));
  }
  assert.equal(seen.length, 0);
});

test("each write keeps its own idempotency key", async (t) => {
  const done = { body: { revision: "7", deleted: true, results: [{ number: "1" }], reads: [] } };
  const { drachma, seen } = await fake(t, [cut, done, cut, done, cut, done, cut, done]);
  assert.equal(await drachma.keys.put("k", "v", { ifRevision: 6n }), 7n);
  assert.equal(await drachma.keys.delete("k"), true);
  assert.equal(await drachma.keys.add("k"), 1n);
  await drachma.keys.add("k", 1, { idempotencyKey: "mine" });
  const names = seen.map(({ request }) => request.headers["idempotency-key"]);
  assert.deepEqual(
    names,
    [names[0], names[2], names[4], "mine"].flatMap((name) => [name, name]),
  );
  assert.equal(new Set(names).add(undefined).size, 5);
});

test("a transaction sends bytes, lifetimes in seconds, and whatever is misspelt", async (t) => {
  const { drachma, seen } = await fake(t, [written(7)]);
  const done = await drachma.keys.transact({
    conditions: [{ key: "6b", equals: "ff", hex: true }],
    writes: [
      { key: "k", put: Uint8Array.of(255), ttlMs: 1500 },
      { key: "a", swap: "b" },
    ],
    ...{ raeds: ["k"] },
  });
  assert.deepEqual(done, { revision: 7n, results: undefined, reads: undefined });
  assert.deepEqual(JSON.parse(seen[0]!.body), {
    conditions: [{ key: "6b", equals: "ff", hex: true }],
    writes: [
      { key: "6b", put: "ff", ttl: 1.5, hex: true },
      { key: "61", swap: "62", hex: true },
    ],
    reads: [],
    raeds: ["k"],
  });
});

test("a replay without its result is never written again", async (t) => {
  const { drachma, seen } = await fake(t, [written(7), value("41", 7), written(8), value("50", 9), { body: {} }]);
  assert.equal(await drachma.keys.add("k"), 41n);
  await assert.rejects(drachma.keys.add("k"), ResultLostError);
  await assert.rejects(drachma.keys.put("k", "v"), ResultLostError);
  assert.equal(seen.length, 5);
});

test("a watch skips old changes, and reports what vanished in a gap", async (t) => {
  const { drachma, seen } = await fake(t, [
    page(["a 5 without-cursor"], {}),
    page(["a 5 x"], { next: "n", watch: "w1" }),
    page(["b 6 x", "c 7 x"], {}),
    page(["a 3 old", "a 4", "a 5 x", "gone 6"], { watch: "w2" }),
    page(["a 8 y", "c 9"], { watch: "w3" }),
    problem(410, "watch_expired"),
    problem(403, "denied"),
    page(["a 8 y", "d 11 z"], { watch: "w4" }),
  ]);
  const watch = drachma.keys.watch("");
  async function next() {
    for await (const { changes, entries } of watch) {
      return `${changes.map(({ key, entry }) => `${key}=${entry?.text ?? "-"}`)} ${entries.map(({ key }) => key)}`;
    }
  }
  assert.equal(await next(), "a=x,b=x,c=x a,b,c");
  assert.equal(await next(), "a=y,c=- a,b");
  await assert.rejects(next, RefusedError);
  assert.equal(await next(), "b=-,d=z a,d");
  assert.deepEqual(
    seen.slice(2, 6).map(({ request }) => request.url!.split("=").at(-1)),
    ["n", "w1", "w2", "w3"],
  );
});

test("a lock recovers from lost renewals, and leaves no history", async (t) => {
  const responses: Response[] = [written(1)];
  const { drachma, seen } = await fake(t, responses);
  {
    await using lock = await drachma.keys.lock("k", { ttlMs: 4500 });
    const own = seen[0]!.body;
    responses.push(unavailable, stale, value(own, 2), written(3), cut, stale, value(own, 4), { body: {} });
    while (seen.length < 5) await sleep(5);
    await assert.rejects(once(lock.signal, "abort", { signal: AbortSignal.timeout(300) }));
    assert.deepEqual([lock.token, lock.condition.equals], [1n, Buffer.from(own).toHex()]);
  }
  const renewal = ['PUT "1"', 'PUT "1"', "GET", 'PUT "2"'];
  assert.deepEqual(seen.map(summary), ["PUT * once", ...renewal, 'DELETE "3"', 'DELETE "3"', "GET", 'DELETE "4"']);
});

const late = { ...written(1), delayMs: 1100 };

test("a slow acquisition is renewed before it returns", async (t) => {
  const { drachma, seen } = await fake(t, [late, written(2)]);
  await using lock = await drachma.keys.lock("k", { ttlMs: 1000 });
  assert.deepEqual(seen.map(summary), ["PUT * once", 'PUT "1"']);
  assert.deepEqual([lock.token, lock.signal.aborted], [1n, false]);
});

test("an acquisition that has already ended counts as failed", async (t) => {
  const gone = problem(404, "no_such_key");
  const { drachma } = await fake(t, [late, stale, value("other", 2), late, stale, gone, gone, written(3)]);
  const taken = { name: "RejectedError", code: "precondition_failed" };
  await assert.rejects(drachma.keys.lock("k", { ttlMs: 3000, waitMs: 0 }), taken);
  await using lock = await drachma.keys.lock("k", { ttlMs: 3000 });
  assert.equal(lock.token, 3n);
});

test("an acquisition without an answer does not advise a repetition", async (t) => {
  const { drachma } = await fake(t, [unavailable], { timeoutMs: 300 });
  const message = /^(?!.*idempotency).*may stay taken/;
  await assert.rejects(drachma.keys.lock("k", { ttlMs: 30_000 }), { name: "NotFinalError", message });
});

for (const renewal of [{ fault: "silence" } as const, unavailable, problem(403, "denied")]) {
  test(`a lock is lost after ${JSON.stringify(renewal)}`, { timeout: 20_000 }, async (t) => {
    const { drachma } = await fake(t, [written(1), renewal]);
    const { signal } = await drachma.keys.lock("k", { ttlMs: 300 });
    if (!signal.aborted) await once(signal, "abort");
    assert.match(signal.reason.message, /not renewed in time|denied/);
  });
}

test("a contender only reads until the lock is free, even if the watch is down", async (t) => {
  const [taken, held] = [problem(412, "precondition_failed", "rejected"), value("other", 1)];
  const down = { ...unavailable, headers: { "Drachma-Cluster": "c1", "Retry-After": "3600" } };
  const waiting = [held, page([], { watch: "w" }), held, down, problem(404, "no_such_key")];
  const { drachma, seen } = await fake(t, [taken, taken, ...waiting, written(2), { body: {} }, taken, held]);
  const ttlMs = 3_600_000;
  await assert.rejects(drachma.keys.lock("k", { ttlMs, waitMs: 0 }), { name: "RejectedError" });
  await (await drachma.keys.lock("k", { ttlMs })).release();
  assert.deepEqual(seen.map(summary).slice(1), ["PUT * once", ...waiting.map(() => "GET"), "PUT * once", 'DELETE "2"']);
  assert.notEqual(seen[1]!.request.headers["idempotency-key"], seen[7]!.request.headers["idempotency-key"]);
  assert.equal(seen[3]!.request.headers.prefer, "wait=0");
  await assert.rejects(drachma.keys.lock("k", { ttlMs, signal: AbortSignal.timeout(300) }), NotFinalError);
});
