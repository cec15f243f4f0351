// The list of ledgers, and a ledger with its report, its accounts, its trial balance and its updates.

import { Pages, Resource, path, withQuery } from './api.js';
import { h } from './dom.js';
import { filters, hrefWith, input, query, select, tabs, viewOf } from './filter.js';
import { amount, count, isZero, words, zone } from './format.js';
import { report } from './report.js';
import { accountLink, hrefs, listed, shown } from './resources.js';
import { badge, card, empty, figures, heading, money, table, time } from './ui.js';

const VIEWS = [['report', 'Chart of accounts'], ['accounts', 'Accounts'], ['trial-balance', 'Trial balance'], ['updates', 'Updates']];

export function ledgers() {
  const all = new Pages('/ledgers');
  const columns = [
    ['Ledger', it => h('a.name', { href: hrefs.ledger(it.name) }, it.name), 'wide'],
    ['Transactions', it => h('a', { href: hrefs.payments({ ledger: it.name }), 'aria-label': `Payments in ${it.name}` }, 'Payments')],
    ['Time zone', it => it.time_zone],
    ['Number', it => it.number, 'number'],
    ['Smallest amount', it => (it.scale ? `0.${'1'.padStart(it.scale, '0')}` : '1'), 'number'],
  ];
  const nothing = () => empty('ledger', 'No ledgers', 'A ledger is a currency, or anything else that you count. Define one with `PUT /v1/ledgers/EUR`');
  const sorted = rows => table(columns, rows.toSorted((one, other) => one.name.localeCompare(other.name)));
  return {
    title: 'Ledgers',
    resources: [all],
    draw: () => [heading({ title: 'Ledgers', resources: [all] }), card({ title: 'All ledgers' }, listed(all, sorted, nothing()))],
  };
}

function totals(name, { accounts, debits, credits, balance }) {
  return figures([
    { label: 'Sum of all balances', value: amount(balance), unit: name, tone: !isZero(balance) && 'bad',
      note: isZero(balance) ? badge('good', 'Balanced') : badge('bad', 'Not balanced: run drachma cluster audit') },
    { label: 'Debits', value: amount(debits), unit: name, note: 'posted, since the start' },
    { label: 'Credits', value: amount(credits), unit: name, note: 'posted, since the start' },
    { label: 'Accounts', value: count(accounts) },
  ]);
}

function trialTable(total) {
  const href = it => hrefWith({ view: 'accounts', code: String(it.code), order: 'none', match: '' });
  return table([
    ['Code', it => (it === total ? 'Total' : h('a.link', { href: href(it), 'aria-label': `Code ${it.code}: list its accounts` }, it.code)), 'wide'],
    ['Accounts', it => count(it.accounts), 'number'],
    ...['debits', 'credits', 'balance'].map(key => [words(key), it => money(it[key]), 'number']),
  ], total.codes, { total });
}

const accountTable = rows => table([
  ['Account', it => [accountLink(it.ledger, it.name), it.closed && badge('plain', 'Closed'), it.frozen && it.frozen !== 'no' && badge('bad', 'Frozen')], 'wide lead'],
  ['Code', it => it.code],
  ['Rule', it => h('span.muted', words(it.rule)), 'tight'],
  ...['held', 'available'].map(key => [words(key), it => it[key] && money(it[key]), 'number']),
  ['Balance', it => h('strong', money(it.balance)), 'number sum'],
], rows, { kind: 'brief' });

const SETTINGS = { chart: 'Chart of accounts set', time_zone: 'Time zone set', closing: 'Closing accepted' };

const updateTable = rows => table([
  [`Changed (${zone})`, row => time(row.at), 'tight'],
  ['Change', row => (row.setting ? SETTINGS[row.setting] ?? words(row.setting) : ['Closed before ', time(row.closed_before)]), 'wide'],
  rows.some(row => row.by) && ['User', row => row.by],
], rows);

export function ledger(name) {
  const isIn = view => viewOf(VIEWS) === view;
  const isSorted = () => query().order !== 'none';
  const definition = new Resource(path`/ledgers/${name}`);
  const trial = new Resource(() => isIn('trial-balance') && path`/ledgers/${name}/trial-balance`);
  const accounts = new Pages(() => {
    const { code, match } = query();
    const sorted = isSorted() && { order: 'name', match: match && (match.includes('*') ? match : `${match}*`) };
    return isIn('accounts') && withQuery(path`/ledgers/${name}/accounts`, { code, ...sorted });
  });
  const updates = new Pages(() => isIn('updates') && path`/ledgers/${name}/updates`);
  const tree = report(name, () => isIn('report'));

  const views = {
    report: tree.draw,
    accounts: () => [
      filters('Filters',
        input('Name', 'match', { type: 'search', placeholder: 'card:da or *dana', disabled: !isSorted() }),
        input('Code', 'code', { type: 'number', min: 0, max: 65_535, placeholder: 'Any' }),
        select('Show', 'order', [['name', 'Named accounts'], ['none', 'All, unsorted']])),
      card({ title: 'Accounts', note: isSorted() ? 'by name' : 'in no particular order' },
        listed(accounts, accountTable, empty('account', 'No accounts', isSorted() && 'Accounts that only have a number are in the unsorted list.'))),
    ],
    'trial-balance': () => [
      trial.data && totals(name, trial.data),
      card({ title: 'Trial balance', note: 'by account code, at one instant' }, shown(trial, trialTable)),
    ],
    updates: () => card({ title: 'Updates', note: 'newest first' }, listed(updates, updateTable, empty('ledger', 'No updates'))),
  };
  const resources = () => [trial, accounts, updates, ...tree.resources()];
  const draw = () => {
    const missing = resources().find(it => it.problem?.code === 'no_such_ledger');
    const body = missing ? card({ title: 'Ledger' }, empty('plain', 'No such ledger', missing.problem.detail)) : [tabs(VIEWS), views[viewOf(VIEWS)]()];
    return [heading({ title: name, trail: [['Ledgers', '#/ledgers']], resources: resources() }), body];
  };
  return { title: name, draw, zone: () => definition.data?.time_zone, get resources() { return [definition, ...resources()]; } };
}
