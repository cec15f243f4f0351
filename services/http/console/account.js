// An account: its balances with their chart, its payments, its statement, its open holds, and its updates.

import { Pages, Resource, csv, path, withQuery } from './api.js';
import { balanceChart } from './balance.js';
import { h } from './dom.js';
import { filters, hrefWith, period, periodFields, query, tabs, viewOf } from './filter.js';
import { amount, day, decimal, isZero, words, zone } from './format.js';
import { FREEZES, description, paymentRows, paymentTable } from './payments.js';
import { accountLink, download, expiry, hrefs, listed, shown, transactionLink } from './resources.js';
import { badge, card, empty, facts, figures, fromTo, heading, money, signed, table, time } from './ui.js';

const VIEWS = [['payments', 'Payments'], ['statement', 'Statement'], ['holds', 'Open holds'], ['updates', 'Updates']];

function holdTable(ledger, rows) {
  return table([
    ['Transaction', it => transactionLink(it.transaction)],
    ['Accounts', it => fromTo(accountLink(ledger, it.from), accountLink(ledger, it.to)), 'wide'],
    [`Expires (${zone})`, it => expiry(it.expires_at), 'tight'],
    ['Amount', it => money(it.amount), 'number'],
  ], rows);
}

/** The date by which the entries are ordered comes first. */
function entryTable(ledger, rows, dates) {
  const posted = entry => [time(entry.at), entry.effective_at && h('p.muted', `effective ${day(entry.effective_at)}`)];
  const effective = entry => [time(entry.effective_at ?? entry.at), entry.effective_at && h('p.muted', `posted ${day(entry.at)}`)];
  return table([
    [`${words(dates)} (${zone})`, { posted, effective }[dates], 'tight sub'],
    ['Transaction', it => [transactionLink(it.transaction), it.forced && badge('warn', 'Forced'), description(it)], 'lead'],
    ['Other account', it => it.other && accountLink(ledger, it.other), 'rest'],
    ['Amount', it => h('strong', signed(it.amount)), 'number sum'],
    ['Balance', it => money(it.balance), 'number aside'],
  ], rows, { kind: 'brief' });
}

function updateTable(rows) {
  const changes = ({ before, after, metadata_changed }) => [
    before.frozen !== after.frozen && FREEZES[after.frozen],
    before.overdraft_limit !== after.overdraft_limit && `Overdraft limit from ${amount(before.overdraft_limit)} to ${amount(after.overdraft_limit)}`,
    metadata_changed && 'Metadata changed',
  ].filter(Boolean).join('; ') || 'The same terms again';
  return table([
    [`Changed (${zone})`, it => time(it.at), 'tight'],
    ['Transaction', it => transactionLink(it.transaction)],
    ['Change', changes, 'wide'],
    rows.some(it => it.by) && ['User', it => it.by],
  ], rows);
}

/** The figure of what an account can pay, if that is not simply what is available. */
function spendable(ledger, account) {
  const figure = { label: 'Spendable', unit: ledger, value: amount(account.spendable ?? decimal(0n, account.balance)) };
  if (account.frozen !== 'no') return { ...figure, tone: 'bad', note: 'nothing while the account is frozen' };
  if (account.closed) return { ...figure, note: 'nothing while the account is closed' };
  return !isZero(account.overdraft_limit ?? '0') && { ...figure, note: `with an overdraft limit of ${amount(account.overdraft_limit)}` };
}

function ruleOf({ rule, overdraft_limit = '0' }) {
  if (!isZero(overdraft_limit)) return `Overdraft limit ${amount(overdraft_limit)}`;
  return rule === 'none' ? 'No rule' : words(rule);
}

const balances = (ledger, it) => figures([
  spendable(ledger, it),
  { label: 'Available', value: amount(it.available), unit: ledger, note: it.rule === 'no_credit_balance' ? 'the balance, plus what is held for it' : 'the balance, less what is held' },
  { label: 'Held', value: amount(it.held), unit: ledger, href: hrefWith({ view: 'holds' }),
    note: isZero(it.incoming) ? 'reserved by open holds' : `and ${amount(it.incoming)} is held for this account` },
  { label: 'Balance', value: amount(it.balance), unit: ledger, note: `${amount(it.credits)} in, ${amount(it.debits)} out` },
]);

const sums = ({ opening, closing, complete }) => h('p.sums',
  h('span', 'Opening ', h('strong', amount(opening))), h('span', 'Closing ', h('strong', amount(closing))),
  complete ? badge('good', 'Complete') : badge('plain', 'May still grow'));

function metadata(it) {
  const pairs = Object.entries(it?.metadata ?? {}).map(([key, value]) => [h('bdi', key), h('bdi', value)]);
  return pairs.length > 0 && card({ title: 'Metadata', note: it.metadata_truncated && 'only the first pairs' }, facts(pairs));
}

/** Updates have no effective dates. */
const updatePeriod = () => ({ ...period(), dates: undefined });

export function account(ledger, name) {
  const target = path`/ledgers/${ledger}/accounts/${name}`;
  const definition = new Resource(path`/ledgers/${ledger}`);
  const own = new Resource(withQuery(target, { include: 'metadata' }));
  const inView = (view, source, read) => new Pages(() => viewOf(VIEWS) === view && source(), read);
  const payments = inView('payments', () => withQuery('/transactions', { ledger, account: name, outcome: 'any', ...period() }), paymentRows);
  const entries = inView('statement', () => withQuery(`${target}/entries`, { ...period(), order: 'desc' }));
  const holds = inView('holds', () => `${target}/holds`);
  const updates = inView('updates', () => withQuery(`${target}/updates`, { ...updatePeriod(), order: 'desc' }));
  const [chart, drawPeriod, file] = [balanceChart(ledger, name), periodFields(), download(() => csv(withQuery(`${target}/entries`, period())))];
  const resources = [own, chart.resource, payments, entries, holds, updates];

  const views = {
    payments: () => {
      const { from, to, dates } = query();
      const tools = h('a', { href: hrefs.payments({ ledger, account: name, from, to, dates }) }, 'More filters');
      return card({ title: 'Payments', note: 'newest first', tools },
        listed(payments, rows => paymentTable(rows, { ledger: own.data?.ledger ?? ledger, account: name }),
          empty('payment', 'No payments in this period', 'Transfers without a name are only in the statement.')));
    },
    statement: () => card({ title: 'Statement', note: `by ${period().dates === 'effective' ? 'effective' : 'posting'} date, newest first`, tools: file.button(`${ledger}-${name}.csv`) },
      entries.data && sums(entries.data),
      file.failure(),
      listed(entries, rows => entryTable(ledger, rows, entries.data.dates), empty('ledger', 'No entries in this period'))),
    holds: () => card({ title: 'Open holds', note: 'now, oldest first' }, listed(holds, rows => holdTable(ledger, rows), empty('clock', 'No open holds'))),
    updates: () => card({ title: 'Updates', note: 'newest first' }, listed(updates, updateTable, empty('account', 'No updates in this period'))),
  };
  const body = () => own.problem?.status === 404
    ? card({ title: 'Account' }, empty('plain', 'No such account', own.problem.detail))
    : [shown(own, it => balances(ledger, it)), filters('Period', drawPeriod()), chart.draw(), tabs(VIEWS), views[viewOf(VIEWS)](), metadata(own.data)];
  const labels = it => [
    it.closed && badge('warn', 'Closed'), it.frozen && it.frozen !== 'no' && badge('bad', FREEZES[it.frozen]),
    h('span.tag', ruleOf(it)), h('span.tag', `Code ${it.code}`),
  ];
  const trail = [['Ledgers', '#/ledgers'], [ledger, hrefs.ledger(ledger)]];
  return { title: name, resources: [definition, ...resources], zone: () => definition.data?.time_zone, draw: () => [heading({ title: name, trail, beside: own.data && labels(own.data), resources }), body()] };
}
