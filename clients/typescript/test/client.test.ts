// Tests the client against a fake node. The tests on a real cluster are in clients/tests.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { runInNewContext } from "node:vm";
import { AlreadyCommittedError, Drachma, DrachmaError, NotFinalError, RefusedError, withHome } from "drachma";
import { type Response, fake } from "./fake.ts";

interface Scenario {
  name: string;
  responses: string[];
  result: string;
  code?: string;
  visits?: string;
  cluster?: string;
  a_is_closed?: boolean;
  timeout_ms?: number;
  attempt_ms?: number;
  at_least_ms?: number;
}

const rules: { responses: Record<string, Response>; scenarios: Scenario[] } = JSON.parse(
  readFileSync("../tests/retries.json", "utf8"),
);
const named = (...names: string[]) => names.map((name) => rules.responses[name]!);
const payment = { transfers: [{ ledger: "EUR", from: "a", to: "b", amount: "1.00" }] };

for (const scenario of rules.scenarios) {
  test(scenario.name, async (t) => {
    const options = {
      cluster: scenario.cluster,
      timeoutMs: scenario.timeout_ms,
      attemptTimeoutMs: scenario.attempt_ms ?? 30_000,
    };
    const { drachma, seen } = await fake(t, named(...scenario.responses), options, scenario.a_is_closed);
    const began = performance.now();
    const [result, code] = await drachma.pay("k", payment).then(
      (receipt) => [receipt.replayed ? "replayed" : "committed"],
      (error: DrachmaError) => [error.outcome, error.code],
    );
    assert.equal(result, scenario.result);
    if (scenario.code) assert.equal(code, scenario.code);
    if (scenario.visits) assert.equal(seen.map(({ request }) => request.url![1]).join(""), scenario.visits);
    assert.ok(performance.now() - began >= (scenario.at_least_ms ?? 0));
    for (const { request, body } of seen) {
      const { authorization, "idempotency-key": key, "drachma-cluster": cluster } = request.headers;
      assert.deepEqual([authorization, key, cluster, JSON.parse(body)], ["Bearer drm_secret", "k", "c1", payment]);
    }
  });
}

test("later calls begin at the endpoint that worked", async (t) => {
  const { drachma, seen } = await fake(t, named("cut", "committed"), { attemptTimeoutMs: undefined });
  await drachma.pay("k", payment);
  await drachma.pay("k", payment);
  assert.deepEqual([seen.at(-1)?.request.url, seen[0]?.request.headers.prefer], ["/b/v1/transactions", "wait=5"]);
  assert.equal(seen.length, 3);
});

test("a signal ends a call, and says why", async (t) => {
  const abort = new AbortController();
  const abortingFetch: typeof fetch = (url, init) => fetch(url, (queueMicrotask(() => abort.abort("enough")), init));
  const { drachma } = await fake(t, named("silence"), { cluster: "c1", fetch: abortingFetch });
  await assert.rejects(drachma.pay("k", payment, { signal: abort.signal }), { name: "NotFinalError", cause: "enough" });
});

test("calls that end in a slot or in the queue lose no slot", async (t) => {
  const { drachma, seen } = await fake(t, named("silence", "committed"), { concurrency: 1 });
  const abort = new AbortController();
  const aborted = [1, 2].map(() => assert.rejects(drachma.pay("k", payment, { signal: abort.signal }), NotFinalError));
  await assert.rejects(drachma.pay("k", payment, { timeoutMs: 20 }), { name: "NotFinalError", code: "no_response" });
  const patient = drachma.pay("k", payment);
  while (seen.length === 0) await sleep(1);
  abort.abort();
  await Promise.all([...aborted, patient]);
  assert.equal(seen.length, 2);
});

test("a group that is down occupies slots briefly, and turns no call away from its node", async (t) => {
  const late = { ...rules.responses["unavailable"], delayMs: 510 };
  const last = { ...late, headers: rules.responses["wait an hour"]!.headers };
  const responses = [last, late, ...named("committed"), { ...last, delayMs: 0 }, ...named("committed")];
  const { drachma, seen } = await fake(t, responses, { concurrency: 1 });
  for (let round = 0; round < 2; round++) {
    await assert.rejects(drachma.pay("k", payment), NotFinalError);
    await drachma.pay("k", payment);
  }
  // The retry shows that the other node can do better. A node that has not even waited is at fault itself.
  assert.deepEqual(
    seen.map(({ request }) => `${request.url![1]} ${request.headers.prefer === "wait=1, fail-fast"}`),
    ["a true", "a true", "b false", "b true", "a true"],
  );
});

test("a read or a late cancel is answered even after a lost response", async (t) => {
  const late = { status: 409, body: { code: "already_committed", outcome: "refused" } };
  const { drachma } = await fake(t, [...named("cut", "denied", "cut"), late]);
  await assert.rejects(drachma.read({}), RefusedError);
  await assert.rejects(drachma.cancel("k"), AlreadyCommittedError);
});

test("no name addresses anything else", async (t) => {
  const { drachma, seen } = await fake(t, [{ body: {} }]);
  for (const key of ["", " k", '"k"', "k\n", "k".repeat(256), undefined as never]) {
    await assert.rejects(drachma.pay(key, payment), RefusedError);
  }
  for (const name of ["", ".", "..", undefined as never]) await assert.rejects(drachma.cancel(name), RefusedError);
  await drachma.cancel("a?b/../c#");
  assert.deepEqual(
    seen.map(({ request }) => request.url),
    ["/a/v1/transactions/a%3Fb%2F..%2Fc%23/cancel"],
  );
});

test("a name can say its home", async (t) => {
  const { formed, malformed } = JSON.parse(readFileSync("../tests/names.json", "utf8"));
  for (const { name, ledger, account, result } of formed) {
    if (result === null) assert.throws(() => withHome(name, ledger, account), RefusedError);
    else assert.equal(withHome(name, ledger, account), result);
  }
  for (const ledger of ["EUR" as never, -1, 0.5, 2 ** 32]) assert.throws(() => withHome("k", ledger, "a"), /978/);
  assert.throws(() => withHome("k", 978, undefined as never), RefusedError);

  const { drachma, seen } = await fake(t, [{ body: { id: "refund@978:b", outcome: "committed" } }]);
  for (const key of malformed) await assert.rejects(drachma.pay(key, payment), /a name has 1 to 255/);
  await drachma.reverse("refund@978:b", { of: "order@~42", full: true });
  assert.deepEqual(
    seen.map(({ request }) => [request.url, request.headers["idempotency-key"]]),
    [["/a/v1/transactions/order%40~42/reverse", "refund@978:b"]],
  );
});

test("nothing missing means everything, and no value arrives as another", async (t) => {
  const { drachma, seen } = await fake(t, named("committed"));
  const leg = { ledger: "EUR", from: "a", to: "b" };
  for (const call of [
    () => drachma.pay("k", { transfers: [{ ...leg, amount: "all" }] }),
    () => drachma.pay("k", { ...payment, hold: { seconds: undefined } }),
    () => drachma.pay("k", { ...payment, hold: { seconds: NaN } }),
    () => drachma.batch([{ id: "k", ...payment, hold: {} }]),
    () => drachma.capture("k", { of: "x", full: false }),
    () => drachma.reverse("k", { of: "x", amounts: undefined }),
    () => drachma.pay("k", { writes: [{ key: "k", add: 2 ** 53 }] }),
    () => drachma.pay("k", { writes: [{ key: "\ud83d", delete: true }] }),
    () => drachma.pay("k", { ...payment, metadata: new Map([["a", "b"]]) as never }),
    () => drachma.pay("k", { update: [{ ledger: "EUR", name: "a", metadata: { email: undefined as never } }] }),
    () => drachma.search("\ud83d").page(),
    () => drachma.transactions({ metadata: new Map([["a", "b"]]) as never }).page(),
    () => drachma.transactions({ metadata: { "\ud83d": "" } }).page(),
    () => drachma.transactions({ metadata: { customer: undefined as never } }).page(),
    () => drachma.account("EUR", "a", { at: new Date(NaN) }),
  ]) {
    await assert.rejects(call, RefusedError, String(call));
  }
  assert.equal(seen.length, 0);
  await drachma.pay("k", { transfers: [{ ...leg, sweep: true }], hold: { expires: false }, reference: "\u{1f600}" });
});

test("a batch repeats only what has no final answer", async (t) => {
  const committed = (id: string) => ({ id, transaction: { id, outcome: "committed" } });
  const failed = (id: string, name: string) => ({ id, problem: rules.responses[name]!.body });
  const { drachma, seen } = await fake(t, [
    {
      body: {
        results: [committed("0"), failed("1", "denied"), ...["2", "3", "4"].map((id) => failed(id, "unavailable"))],
      },
    },
    { body: { results: [failed("2", "rejected"), failed("3", "denied"), failed("4", "unavailable")] } },
    ...named("denied"),
  ]);
  const items = ["0", "1", "2", "3", "4"].map((id) => ({ id, ...payment }));
  const outcomes = (await drachma.batch(items)).map(({ id, receipt, error }) => `${id} ${(receipt ?? error).outcome}`);
  assert.deepEqual(outcomes, ["0 committed", "1 refused", "2 rejected", "3 unknown", "4 unknown"]);
  assert.deepEqual(
    seen.map(({ body }) => JSON.parse(body).transactions),
    [items, items.slice(2), items.slice(4)],
  );
  await assert.rejects(drachma.batch(items), RefusedError);
});

test("a batch takes whatever a payment takes: proxies, and amounts with toJSON", async (t) => {
  class Money {
    toJSON = () => "1.00";
  }
  const results = [{ id: "k", transaction: { id: "k", outcome: "committed" } }];
  const { drachma, seen } = await fake(t, [{ body: { results } }]);
  const transfers = [{ ...payment.transfers[0]!, amount: new Money() as never }];
  for (const items of [new Proxy([new Proxy({ id: "k", ...payment }, {})], {}), [{ id: "k", transfers }]]) {
    assert.equal((await drachma.batch(items))[0]?.receipt?.id, "k");
    assert.deepEqual(JSON.parse(seen.at(-1)!.body), { transactions: [{ id: "k", ...payment }] });
  }
});

test("only an iterable counts as a list", async (t) => {
  const { drachma, seen } = await fake(t, [{ body: { results: [] } }]);
  const item = { id: "k", ...payment };
  for (const bad of [{ transactions: [item] }, item, Promise.resolve([item]), "", 1, null] as never[]) {
    await assert.rejects(drachma.batch(bad), { name: "RefusedError", message: /`transactions` must be an array/ });
    for (const name of ["conditions", "writes", "reads"]) {
      await assert.rejects(drachma.keys.transact({ [name]: bad }), new RegExp(`\`${name}\` must be an array`));
    }
  }
  assert.deepEqual([await drachma.batch([]), seen.length], [[], 0]);
  assert.equal((await drachma.batch([item].values() as never))[0]?.id, "k");
  await drachma.keys.transact({ writes: new Set([{ key: "k", add: 1 }]) as never });
  assert.ok(seen.at(-1)?.request.headers["idempotency-key"]);
});

test("a field that JSON would leave out is refused, at any depth", async (t) => {
  const { drachma, seen } = await fake(t, named("committed"));
  const hold = { seconds: 60 };
  const conditions = [{ key: "k", exists: true }];
  const hiders = [
    (own: object, name: string, value: unknown) => {
      class Base {
        get [name]() {
          return value;
        }
      }
      return Object.assign(new (class extends Base {})(), own);
    },
    (own: object, name: string, value: unknown) => Object.assign(Object.create({ [name]: value }), own),
    (own: object, name: string, value: unknown) => Object.defineProperty({ ...own }, name, { value }),
  ] as ((own: object, name: string, value: unknown) => never)[];
  for (const hide of hiders) {
    for (const call of [
      () => drachma.pay("k", hide(payment, "hold", hold)),
      () => drachma.pay("k", new Proxy(hide(payment, "conditions", conditions), {})),
      () => drachma.pay("k", { transfers: [hide(payment.transfers[0]!, "code", 7)] }),
      () => drachma.batch([hide({ id: "k", ...payment }, "hold", hold)]),
      () => drachma.capture("k", hide({ of: "x", full: true }, "conditions", conditions)),
      () => drachma.release("k", hide({ of: "x" }, "conditions", conditions)),
      () => drachma.reverse("k", hide({ of: "x", full: true }, "conditions", conditions)),
      () => drachma.closePeriod("EUR", hide({ before: "2026-01-01" }, "dry_run", true)),
      () => drachma.transactions({ metadata: hide({}, "customer", "a") }).page(),
      () => drachma.keys.transact(hide({}, "condition", conditions)),
      () => drachma.keys.transact({ writes: [hide({ key: "k", put: "v" }, "ttlMs", 1000)] }),
    ]) {
      await assert.rejects(call, { name: "RefusedError", message: /is inherited or not enumerable/ }, String(call));
    }
  }
  const virtual = new Proxy(payment, { get: (target, name) => (name === "hold" ? hold : Reflect.get(target, name)) });
  for (const request of [virtual, { hold, toJSON: () => payment }]) {
    await assert.rejects(drachma.pay("k", request), /`hold` is missing from its JSON/);
  }
  assert.equal(seen.length, 0);

  class Order {
    transfers = payment.transfers;
    hold = hold;
    total() {}
  }
  const held = { ...payment, hold };
  const foreign = runInNewContext(`(${JSON.stringify(held)})`);
  for (const request of [
    new Order(),
    new Proxy(new Order(), {}),
    foreign,
    Object.create({ hold, toJSON: () => held }),
  ]) {
    await drachma.pay("k", request);
    assert.deepEqual(JSON.parse(seen.at(-1)!.body), held);
  }
});

test("a bad payment in a batch is named", async (t) => {
  const { drachma, seen } = await fake(t, named("committed"));
  for (const bad of [{ hold: {} }, { reference: "\ud83d" }, { writes: [{ key: "k", add: 1n as never }] }]) {
    const error = await drachma
      .batch([
        { id: "good", ...payment },
        { id: "bad", ...payment, ...bad },
      ])
      .catch((error) => error);
    assert.ok(error instanceof RefusedError);
    assert.match(error.message, /^invalid_request at #\/transactions\/1: The batch was refused because of bad: /);
    assert.equal(error.problem?.id, "bad");
  }
  assert.equal(seen.length, 0);
});

test("nothing may cache a read", async (t) => {
  const { drachma, seen } = await fake(t, [{ body: {} }]);
  await drachma.account("EUR", "a");
  // `fetch` adds this for `cache: "no-store"`.
  assert.equal(seen[0]?.request.headers["cache-control"], "no-cache");
});

for (const [state, requests] of [
  ["after a failure", [() => Promise.reject(new Error("down"))]],
  ["during an attempt", [() => new Promise<never>(() => {})]],
] as const) {
  test(`calls that the platform drops ${state} or in the queue keep no slot`, async (t) => {
    const left = [...requests];
    const flaky: typeof fetch = (url, init) => left.pop()?.() ?? fetch(url, init);
    const { drachma } = await fake(t, named("committed"), { cluster: "c1", concurrency: 1, fetch: flaky });
    // Their timers never fire.
    const timers = t.mock.method(globalThis, "setTimeout", (() => ({ unref() {} })) as never);
    for (let call = 0; call < 20; call++) drachma.pay("k", payment, { timeoutMs: 100 }).catch(() => {});
    await new Promise(setImmediate);
    timers.mock.restore();
    await drachma.pay("k", payment);
  });
}

test("a busy event loop does not take a call's slot", async (t) => {
  let active = 0;
  const seen: number[] = [];
  const counting: typeof fetch = (url, init) => {
    seen.push(++active);
    return fetch(url, init).finally(() => active--);
  };
  const { drachma } = await fake(t, named("committed"), { cluster: "c1", concurrency: 1, fetch: counting });
  const first = drachma.pay("k", payment);
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 5_000);
  await Promise.all([first, drachma.pay("k", payment)]);
  assert.deepEqual(seen, [1, 1]);
});

test("a list continues after an empty page, and fetches no more than needed", async (t) => {
  const pages = [
    { data: [1], next: "x" },
    { data: [], next: "y" },
    { data: [2, 3], next: null },
    { data: [4], next: "z" },
  ];
  const { drachma, seen } = await fake(
    t,
    pages.map((body) => ({ body })),
  );
  const statement = drachma.statement("EUR", "a", { since: new Date(0), limit: 2 });
  assert.deepEqual(await statement.toArray(), [1, 2, 3]);
  for await (const _ of statement) break;
  assert.equal(seen.length, 4);
  assert.equal(
    seen[2]?.request.url,
    "/a/v1/ledgers/EUR/accounts/a/entries?since=1970-01-01T00%3A00%3A00.000Z&limit=2&cursor=y",
  );
});

test("the change stream follows its cursor over empty pages and failures", async (t) => {
  const page = (cursor: string, ...ids: string[]) => ({ body: { transactions: ids.map((id) => ({ id })), cursor } });
  const refusal = (status: number, code: string) => ({ status, body: { code, outcome: "refused" } });
  const responses = [page("x", "1", "2"), page("y"), ...named("half"), page("z", "3")];
  const { drachma, seen } = await fake(t, [
    ...responses,
    refusal(410, "keys_trimmed"),
    refusal(409, "cursor_diverged"),
  ]);
  const ids: string[] = [];
  const read = async () => {
    for await (const { id } of drachma.changes({ from: "now", keys: "" })) ids.push(id);
  };
  await assert.rejects(read, { name: "KeysTrimmedError" });
  assert.deepEqual(ids, ["1", "2", "3"]);
  assert.deepEqual(
    seen.map(({ request }) => request.url!.slice(2)),
    ["now", "x", "y", "y", "z"].map((from) => `/v1/changes?from=${from}&keys=`),
  );
  await assert.rejects(drachma.changes().page(), { name: "CursorDivergedError" });
});

test("a CSV statement is never half a response", async (t) => {
  const { drachma } = await fake(t, [...named("half"), { body: "at\r\n1\r\n2\r\n" }]);
  assert.equal(await drachma.statementCsv("EUR", "a"), "at\r\n1\r\n2\r\n");
});

test("a report passes a node that hangs, and gets all of its time in one attempt, outside the slots of payments", async (t) => {
  const { url, seen } = await fake(t, [{ body: "label\r\n", delayMs: 600 }, ...named("silence", "committed")]);
  const endpoints = [`${url}/hung`, `${url}/b`];
  const drachma = new Drachma({ endpoints, token: "t", attemptTimeoutMs: 200, concurrency: 1 });
  assert.equal(await drachma.reportCsv("EUR", { balances: false, timeoutMs: 3_600_000 }), "label\r\n");
  const { url: path, headers } = seen[0]!.request;
  assert.deepEqual([path, headers.prefer], ["/b/v1/ledgers/EUR/report?balances=false&format=csv", "wait=900"]);

  const abort = new AbortController();
  const endless = assert.rejects(drachma.report("EUR", { timeoutMs: 3_600_000, signal: abort.signal }), NotFinalError);
  while (seen.length === 1) await sleep(1);
  await drachma.pay("k", payment).finally(() => abort.abort());
  await endless;
});

test("a report that has failed, or has taken most of its time, is not begun again", async (t) => {
  const failed = { status: 503, body: { code: "report_failed", outcome: "unknown" } };
  const { drachma, seen } = await fake(t, [failed, { ...named("unavailable")[0], delayMs: 900 }, { body: {} }]);
  await assert.rejects(drachma.report("EUR"), { name: "NotFinalError", code: "report_failed" });
  await assert.rejects(drachma.report("EUR", { timeoutMs: 1700 }), NotFinalError);
  assert.ok(seen.length <= 2);
});

test("a closing gets all of its time, and after a lost response only a later closing settles it", async (t) => {
  const later = { status: 409, body: { code: "already_closed", outcome: "refused" } };
  const { drachma, seen } = await fake(t, [...named("cut", "denied", "cut"), later]);
  const close = () => drachma.closePeriod("EUR", { before: "2026-01-01T00:00:00Z" }, { timeoutMs: 3_600_000 });
  await assert.rejects(close, { name: "NotFinalError", code: "denied" });
  await assert.rejects(close, { name: "RefusedError", code: "already_closed" });
  assert.equal(seen[0]?.request.headers.prefer, "wait=900");
});

test("every request of the OpenAPI document has a method", async (t) => {
  const body = { id: "x", outcome: "committed", revision: "1", data: [], next: null };
  const { drachma: d, seen } = await fake(t, [{ body, headers: { "Drachma-Cluster": "c1", ETag: '"1"' } }]);
  const lists = [d.search("x"), d.ledgers(), d.accounts("x"), d.statement("x", "x"), d.holds("x", "x"), d.changes()];
  await Promise.all([
    ...lists.map((list) => list.page()),
    ...[d.events().page(), d.chart("x"), d.setChart("x", { lines: [] }), d.report("x")],
    ...[d.capture, d.reverse].map((method) => method.call(d, "x", { of: "x", full: true })),
    d.release("x", { of: "x" }),
    ...[d.pay("x", {}), d.cancel("x"), d.transaction("x"), d.batch([{ id: "x" }]), d.read({}), d.whoami(), d.cluster()],
    ...[d.defineLedger("x", { scale: 0 }), d.ledger("x"), d.trialBalance("x"), d.health()],
    ...[d.createAccount("x", "x"), d.account("x", "x"), d.closeAccount("x", "x"), d.updates("x", "x").page()],
    ...[d.closePeriod("x", { before: "" }), d.closing("x"), d.ledgerUpdates("x").page()],
    ...[d.keys.get("x"), d.keys.put("x", ""), d.keys.delete("x"), d.keys.transact({}), d.keys.list("x").next()],
  ]);
  const sent = seen.map(({ request }) => `${request.method} ${request.url!.slice(2).split("?")[0]}`);
  const paths: Record<string, object> = JSON.parse(readFileSync("../../services/http/openapi.json", "utf8")).paths;
  const documented = Object.entries(paths)
    .filter(([path]) => !/health|session|openapi|problems/.test(path))
    .flatMap(([path, methods]) =>
      Object.keys(methods).map((it) => `${it.toUpperCase()} ${path.replace(/{\w+}/g, "x")}`),
    );
  assert.deepEqual(sent.sort(), documented.sort());
});

test("mistakes in the options show at once, and the token never shows", async (t) => {
  const good = { endpoints: "http://localhost:7100", token: "drm_secret" };
  for (const bad of [
    { endpoints: [] },
    { endpoints: "localhost:7100" },
    { token: undefined as never },
    { timeoutMs: 0 },
    { concurrency: 0 },
  ]) {
    assert.throws(() => new Drachma({ ...good, ...bad }), TypeError);
  }
  const { drachma } = await fake(t, named("cut"), { timeoutMs: 50 });
  const error = await drachma.pay("k", payment).catch((error) => error);
  assert.ok(error instanceof NotFinalError && error instanceof DrachmaError);
  assert.doesNotMatch(inspect([drachma, drachma.ledgers(), error], { depth: 9 }), /secret/);
});
