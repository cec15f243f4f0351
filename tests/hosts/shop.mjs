// A shop that pays over HTTPS with the TypeScript client, and keeps its own books. life.sh controls it on port 8000.
//
// Each till has its own customers and seller, and makes one payment at a time. So the books alone decide the outcome of every
// payment. Any other outcome, or a payment without a final answer, ends the process.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';

import { Drachma, NotFinalError, RejectedError, withHome } from 'drachma';

const TILLS = 8;
const CUSTOMERS = 6;
const OPEN_HOLDS = 10;
/** The mean pause between two payments of a till, so that a small machine has time left for the changes. */
const PAUSE_MS = 80;
/** A lost machine answers nothing, so its tills wait this long before they try another. */
const ATTEMPT_MS = 3000;

/** In cents, by account name. */
const books = new Map();
/** Every posted transfer, with its date. */
const postings = [];
let isPaused = false;
/** Only then may a payment go without an answer. */
let isCutOff = false;
/** Aborts the calls to a cluster that the shop was cut off from. */
let site = new AbortController();
/** The payments that were waiting at that time. */
let inDoubt = [];
let phase = { payments: 0, longest_gap_ms: 0 };

const random = limit => Math.floor(Math.random() * limit);
const euros = cents => (cents / 100).toFixed(2);
const leg = (from, to, cents = 1 + random(5000)) => ({ from, to, cents });
const transfer = ({ from, to, cents }) => ({ ledger: 'EUR', from, to, amount: euros(cents) });
const spell = transfers => transfers.map(({ from, to, amount }) => `${from} ${to} ${amount}`).sort();

function post({ from, to, cents }, at) {
  postings.push({ from, to, cents, at });
  books.get(from).balance -= cents;
  books.get(to).balance += cents;
}

async function open(client, name, rule) {
  await client.createAccount('EUR', name, { rule });
  books.set(name, { balance: 0, held: 0 });
}

async function until(condition) {
  while (!condition()) await sleep(10);
}

class Till {
  /** Every payment that has its final answer. */
  journal = [];
  holds = [];
  answers = 0;

  constructor(number) {
    this.number = number;
    this.seller = `seller:${number}`;
    this.customers = Array.from({ length: CUSTOMERS }, (_, at) => `customer:${number}:${at}`);
  }

  /** Tills begin at different nodes, so that every node has some. */
  connect(hosts) {
    const endpoints = hosts.map((_, at) => `https://${hosts[(at + this.number) % hosts.length]}:7100`);
    const token = readFileSync('shop.token', 'utf8');
    this.client = new Drachma({ endpoints, token, attemptTimeoutMs: ATTEMPT_MS });
  }

  async run() {
    for (const name of [this.seller, ...this.customers]) await open(this.client, name, 'no_overdraft');
    this.answeredAt = performance.now();
    for (const customer of this.customers) await this.pay(this.key(), [leg('bank', customer, 100_000_000)]);
    for (let round = 0; ; round++) {
      const [customer, friend] = [0, 1 + random(CUSTOMERS - 1)].map(step => this.customers[(round + step) % CUSTOMERS]);
      await this.pay(this.key(), [leg('bank', customer)]);
      await this.pay(this.key(customer), [leg(customer, this.seller), leg(customer, friend), leg(customer, 'fees')]);
      await this.pay(this.key(friend), [leg(friend, customer)]);
      await this.payAndRefund(leg(friend, this.seller));
      await this.hold(leg(customer, this.seller));
      if (this.holds.length > OPEN_HOLDS) await this.endHold(round % 2 === 0);
      await this.overdraw(customer);
      await this.repeat(this.journal[random(this.journal.length)]);
    }
  }

  /** The name of the next payment. */
  key(home) {
    const key = `shop:${this.number}-${this.journal.length}`;
    return home ? withHome(key, 978, home) : key;
  }

  async pay(key, legs) {
    const { at } = await this.send('pay', key, { transfers: legs.map(transfer) });
    legs.forEach(leg => post(leg, at));
  }

  async payAndRefund({ from, to, cents }) {
    const of = this.key(from);
    await this.pay(of, [leg(from, to, cents)]);
    const refund = leg(to, from, 1 + random(cents));
    const { at } = await this.send('reverse', this.key(to), { of, amounts: [euros(refund.cents)] });
    post(refund, at);
  }

  async hold(held) {
    const of = this.key(held.from);
    const hold = { expires: false };
    await this.send('pay', of, { transfers: [transfer(held)], hold });
    books.get(held.from).held += held.cents;
    this.holds.push({ of, ...held });
  }

  /** Releases the oldest hold, or captures a part of it and then fails to capture it again. */
  async endHold(isReleased) {
    const { of, from, to, cents } = this.holds.shift();
    const taken = leg(from, to, isReleased ? 0 : 1 + random(cents));
    const amounts = [euros(taken.cents)];
    const { at } = await (isReleased ? this.send('release', this.key(from), { of }) : this.send('capture', this.key(from), { of, amounts }));
    books.get(from).held -= cents;
    post(taken, at);
    const again = { of, full: true };
    if (!isReleased) await this.send('capture', this.key(from), again, 'pending_already_posted');
  }

  /** The second transfer is one cent too much, so the first must not be posted either. */
  async overdraw(customer) {
    const { balance, held } = books.get(customer);
    const transfers = [leg(customer, this.seller, balance - held), leg(customer, 'fees', 1)].map(transfer);
    await this.send('pay', this.key(customer), { transfers }, 'exceeds_credits');
  }

  async repeat(payment) {
    const { replayed } = await this.settle({ ...payment, isRepeat: true });
    assert.notEqual(replayed, false, `${payment.key} was paid again`);
  }

  async send(method, key, request, expected = 'committed') {
    const payment = { method, key, request, expected };
    const answer = await this.settle(payment);
    payment.replayed = answer.replayed;
    this.journal.push(payment);
    return answer;
  }

  async settle(payment) {
    // At random, or the tills would all be at the same step of their rounds.
    await sleep(PAUSE_MS / 2 + random(PAUSE_MS));
    if (isPaused) {
      this.isIdle = true;
      await until(() => !isPaused);
      [this.isIdle, this.answeredAt] = [false, performance.now()];
    }
    this.waiting = payment;
    const answer = await this.answer(payment);
    const gap = Math.round(performance.now() - this.answeredAt);
    console.log(new Date().toISOString(), payment.method, payment.key, answer.outcome, `${gap} ms`);
    assert.equal(answer.outcome, payment.expected, `${payment.key}: ${answer.outcome} instead of ${payment.expected}`);
    phase = { payments: phase.payments + 1, longest_gap_ms: Math.max(phase.longest_gap_ms, gap) };
    this.answeredAt = performance.now();
    this.answers++;
    return answer;
  }

  /** One call of the client, which does all the retrying. Only a restore needs another. */
  async answer(payment) {
    const { signal } = site;
    try {
      return await this.client[payment.method](payment.key, payment.request, { signal });
    } catch (error) {
      if (error instanceof RejectedError) return { outcome: error.code };
      if (error instanceof NotFinalError && (isCutOff || signal.aborted)) return this.answer(payment);
      throw error;
    }
  }

  async checkRecord({ key, request, expected }) {
    const record = await this.client.transaction(key).catch(error => assert.fail(`${key}: ${error.message}`));
    assert.equal(record.outcome === 'rejected' ? record.code : record.outcome, expected, `${key} has another outcome now`);
    if (expected === 'committed' && request.transfers) assert.deepEqual(spell(record.transfers), spell(request.transfers), key);
  }
}

const tills = Array.from({ length: TILLS }, (_, number) => new Till(number));

/** What life.sh can ask for, as `GET /COMMAND/ARGUMENT/...`. */
const commands = {
  async open(...hosts) {
    tills.forEach(till => till.connect(hosts));
    await open(tills[0].client, 'bank', 'none');
    await open(tills[0].client, 'fees', 'no_overdraft');
    await open(tills[0].client, 'rent', 'none');
    tills.forEach(till => till.run());
  },

  /** Also reads the token again. Returns once no call goes to the previous nodes, or has the previous token. */
  async use(...hosts) {
    tills.forEach(till => till.connect(hosts));
    if (isCutOff) {
      site.abort();
      [site, isCutOff] = [new AbortController(), false];
    }
    await commands.serve(2);
  },

  /** Adds a transfer of another program to the books. */
  async note(from, to, cents, at) {
    post(leg(from, to, Number(cents)), at);
  },

  /** The balances before a past date, added up by the first part of the accounts' names. */
  async balances(before) {
    // A payment in flight may have an earlier date.
    await commands.serve(2);
    const sums = {};
    const add = (name, cents) => {
      const [kind] = name.split(':');
      sums[kind] = (sums[kind] ?? 0) + cents;
    };
    for (const { from, to, cents } of postings.filter(({ at }) => Date.parse(at) < Date.parse(before))) {
      add(from, -cents);
      add(to, cents);
    }
    return Object.fromEntries(Object.entries(sums).map(([kind, cents]) => [kind, euros(cents)]));
  },

  /** Waits until every till has this many more answers. */
  async serve(count) {
    const goals = tills.map(till => till.answers + Number(count));
    await until(() => tills.every((till, at) => till.answers >= goals[at]));
  },

  /** The payments since the last report. The longest gap between two answers of a till includes those that still last. */
  async report() {
    const { payments } = phase;
    await commands.serve(2);
    const { longest_gap_ms } = phase;
    phase = { payments: 0, longest_gap_ms: 0 };
    return { payments, longest_gap_ms };
  },

  /** Waits until every till is stuck in a payment. */
  async 'cut-off'() {
    isCutOff = true;
    await until(() => tills.every(till => performance.now() - till.answeredAt > ATTEMPT_MS));
    inDoubt = tills.map(till => till.waiting);
  },

  async pause() {
    isPaused = true;
    await until(() => tills.every(till => till.isIdle));
  },

  async resume() {
    isPaused = false;
  },

  /** Compares every account and every payment with the cluster. The shop must be paused. */
  async compare() {
    const { client } = tills[0];
    for (const [name, own] of books) {
      const { balance, held } = await client.account('EUR', name);
      assert.deepEqual({ name, balance, held }, { name, balance: euros(own.balance), held: euros(own.held) });
    }
    const { accounts, balance } = await client.trialBalance('EUR');
    assert.deepEqual({ accounts, balance }, { accounts: books.size, balance: '0.00' });
    await Promise.all(tills.map(async till => {
      for (let at = 0; at < till.journal.length; at += 8) {
        await Promise.all(till.journal.slice(at, at + 8).map(payment => till.checkRecord(payment)));
      }
    }));
    return commands.totals();
  },

  async totals() {
    const all = tills.flatMap(till => till.journal);
    const committed = all.filter(payment => payment.expected === 'committed').length;
    return {
      committed,
      rejected: all.length - committed,
      open_holds: tills.flatMap(till => till.holds).length,
      replayed_after_cut_off: inDoubt.filter(payment => payment.replayed && !payment.isRepeat).length,
    };
  },
};

createServer(async (request, response) => {
  const [command, ...words] = request.url.split('/').filter(Boolean);
  const result = await commands[command](...words);
  response.end(result && `${JSON.stringify(result)}\n`);
}).listen(8000);
