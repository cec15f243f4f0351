// The list of ledgers, and a ledger with its trial balance and its accounts.

import { Resource, path, withQuery } from './api.js';
import { h } from './dom.js';
import { amount, count, isZero, words } from './format.js';
import { accountLink, badge, button, card, empty, figures, heading, hrefs, listed, money, shown, table } from './ui.js';

export function ledgers() {
  const all = new Resource('/ledgers');
  const columns = [
    ['Ledger', it => h('a.name', { href: hrefs.ledger(it.name) }, it.name), 'wide'],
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
      note: isZero(balance) ? badge('good', 'Balanced') : badge('bad', 'Not balanced: run drachma audit') },
    { label: 'Debits', value: amount(debits), unit: name, note: 'posted, since the start' },
    { label: 'Credits', value: amount(credits), unit: name, note: 'posted, since the start' },
    { label: 'Accounts', value: count(accounts) },
  ]);
}

export function ledger(name) {
  const trial = new Resource(path`/ledgers/${name}/trial-balance`);
  const accounts = new Resource(path`/ledgers/${name}/accounts`);
  const resources = [trial, accounts];
  let code;
  const filter = chosen => {
    code = chosen;
    Object.assign(accounts, { data: undefined, source: withQuery(path`/ledgers/${name}/accounts`, { code }) }).load();
  };
  const codeButton = it => h('button.link',
    { type: 'button', 'aria-pressed': String(code === String(it.code)), 'aria-label': `Code ${it.code}: list its accounts`, onclick: () => filter(String(it.code)) }, it.code);
  const trialTable = total => table([
    ['Code', it => (it === total ? 'Total' : codeButton(it)), 'wide'],
    ['Accounts', it => count(it.accounts), 'number'],
    ...['debits', 'credits', 'balance'].map(key => [words(key), it => money(it[key]), 'number']),
  ], total.codes, { total });
  const accountTable = rows => table([
    ['Account', it => [accountLink(name, it.name), it.closed && badge('plain', 'Closed')], 'wide'],
    ['Code', it => it.code],
    ['Rule', it => h('span.muted', words(it.rule)), 'tight'],
    ...['held', 'available', 'balance'].map(key => [words(key), it => it[key] && money(it[key]), 'number']),
  ], rows);

  const body = () => trial.problem?.status === 404
    ? card({ title: 'Ledger' }, empty('plain', 'No such ledger', trial.problem.detail))
    : [
      trial.data && totals(name, trial.data),
      card({ title: 'Trial balance', note: 'by account code, at one instant' }, shown(trial, trialTable)),
      card({ title: 'Accounts', note: code ? `with code ${code}` : 'in no particular order', tools: code && button(null, 'Show all codes', () => filter()) },
        listed(accounts, accountTable, empty('account', 'No accounts'))),
    ];
  return { title: name, resources, draw: () => [heading({ title: name, trail: [['Ledgers', '#/ledgers']], resources }), body()] };
}
