// The chart of an account's balance over a period.

import { LONG_WAIT, Resource, get, path, rowsOf, withQuery } from './api.js';
import { chart } from './chart.js';
import { period } from './filter.js';
import { amount, compact, date, day, decimal, startOf, units, zone } from './format.js';
import { shown } from './resources.js';
import { card } from './ui.js';

/** Up to this many entries, the chart has a step for each. Beyond, it has the balances at `SAMPLES` moments. */
const ENTRIES = 200;
const SAMPLES = 24;
/** Requests at the same time. A past balance may take a pass over the account's postings. */
const LANES = 4;
const MINUTE = 60_000;

const moment = at => new Date(at).toISOString();

/** The first entries of a period. If it is too long to sort, the chart only needs a start and the closing balance. */
async function firstEntries(account, chosen, options) {
  try {
    return await rowsOf(withQuery(`${account}/entries`, chosen), { ...options, limit: ENTRIES });
  } catch (problem) {
    if (problem.code !== 'too_many_lines') throw problem;
    const oldest = await rowsOf(`${account}/entries`, { ...options, limit: ENTRIES });
    const { balance } = await get(withQuery(account, { at: chosen.until ?? moment(Date.now()), dates: chosen.dates }), options);
    return { ...oldest, closing: balance };
  }
}

async function read(account, { since, until, dates }, options) {
  const { opening, closing, data, next, time_zone } = await firstEntries(account, { since, until, dates }, options);
  const dated = data.map(it => ({ ...it, at: Date.parse((dates === 'effective' && it.effective_at) || it.at) }));
  dated.sort((one, other) => one.at - other.at);
  // This browser's clock may be behind the cluster's.
  const now = Math.max(Date.now(), dated.at(-1)?.at ?? 0);
  const last = until ? Math.min(startOf(until, time_zone), now) : now;
  const start = since ? startOf(since, time_zone) : Math.min(dated[0]?.at ?? last - 30 * 1440 * MINUTE, last - MINUTE);
  const end = Math.max(last, start + MINUTE);

  let balance = units(opening);
  let points = dated.map(it => ({ at: it.at, balance: decimal((balance += units(it.amount)), opening) }));
  if (next) {
    const balanceAt = async at => (await get(withQuery(account, { at: moment(at), dates }), options)).balance;
    points = Array.from({ length: SAMPLES }, (_, at) => ({ at: Math.round(start + ((end - start) * at) / SAMPLES) }));
    const due = [...points];
    await Promise.all(Array.from({ length: LANES }, async () => {
      for (let point; (point = due.shift());) point.balance = await balanceAt(point.at);
    })).finally(() => (due.length = 0));
  } else {
    points.unshift({ at: start, balance: opening });
  }
  // The last balance of a moment counts: those before it may be halfway through a transaction.
  points = [...new Map([...points, { at: end, balance: closing }].map(it => [it.at, it])).values()];
  return { points, start, end, isStepped: !next };
}

export function balanceChart(ledger, name) {
  const account = path`/ledgers/${ledger}/accounts/${name}`;
  const resource = new Resource(() => withQuery(account, period()), (_, options) => read(account, period(), { ...options, wait: LONG_WAIT }), { isCostly: true });
  const draw = () => {
    if (!resource.data || resource.problem) return card({ title: 'Balance', kind: 'chart waiting' }, shown(resource, () => undefined));
    const { start, end, isStepped } = resource.data;
    const label = at => (end - start > 3 * 1440 * MINUTE ? day(at) : date(moment(at)).slice(5, 16));
    return chart({
      ...resource.data, title: 'Balance', note: !isStepped && `at ${SAMPLES + 1} moments`, series: [{ key: 'balance', label: ledger, tone: 'info' }],
      show: number => (Math.abs(number) < 1e15 ? compact(number) : number.toExponential(1)).replace('-', '−'), tell: amount, floor: 1,
      // The end of a period belongs to the next day.
      ticks: [start, (start + end) / 2, end - 1].map(at => ({ at, label: label(at) })),
      showsLast: true, when: at => `${date(moment(at))} ${zone}`, idle: 'Zero throughout',
    });
  };
  return { resource, draw };
}
