// An account: its balances, its open holds, and its statement.

import { Resource, path, request, withQuery } from './api.js';
import { h, redraw } from './dom.js';
import { amount, duration, isZero, words } from './format.js';
import {
  accountLink, badge, button, card, empty, failure, figures, fromTo, heading, hrefs, listed, money, shown, table, time, transactionLink,
} from './ui.js';

const DAY = 86_400_000;

/** All pages of a statement as CSV. Only the first keeps its line of titles. */
async function csv(entries, query) {
  const pages = [];
  for (let next = withQuery(entries, { ...query, format: 'csv', limit: 1000 }); next;) {
    const response = await request(next);
    const [text, cursor] = [await response.text(), response.headers.get('Drachma-Next')];
    pages.push(pages.length ? text.slice(text.indexOf('\n') + 1) : text);
    next = cursor && withQuery(entries, { cursor, format: 'csv', limit: 1000 });
  }
  return new Blob(pages, { type: 'text/csv' });
}

function holdTable(ledger, rows) {
  const expiry = ({ expires_at }) => {
    const left = Date.parse(expires_at) - Date.now();
    return expires_at ? [time(expires_at), h('span.muted', left > 0 ? ` in ${duration(left)}` : ' due')] : 'never';
  };
  return table([
    ['Transaction', it => transactionLink(it.transaction)],
    ['Accounts', it => fromTo(accountLink(ledger, it.from), accountLink(ledger, it.to)), 'wide'],
    ['Expires (UTC)', expiry, 'tight'],
    ['Amount', it => money(it.amount), 'number'],
  ], rows);
}

function entryTable(ledger, rows) {
  const signed = text => (text.startsWith('-') ? money(text) : h('span.credit', '+', money(text)));
  return table([
    ['Posted (UTC)', it => time(it.at)],
    rows.some(it => it.effective_at) && ['Effective', it => it.effective_at && time(it.effective_at)],
    ['Transaction', it => transactionLink(it.transaction)],
    ['Other account', it => it.other && accountLink(ledger, it.other)],
    ['Reference', it => it.reference && h('bdi', it.reference)],
    ['Amount', it => signed(it.amount), 'number'],
    ['Balance', it => money(it.balance), 'number'],
  ], rows);
}

/** The statement's card, with its own filter. */
function statement(ledger, name) {
  const entries = path`/ledgers/${ledger}/accounts/${name}/entries`;
  const resource = new Resource(withQuery(entries, { order: 'desc' }));
  const download = {};
  let query = {};

  const onsubmit = event => {
    event.preventDefault();
    const { since, until, dates } = event.currentTarget.elements;
    // The last day is included.
    const moment = (input, later) => input.value && new Date(input.valueAsNumber + later).toISOString();
    query = { since: moment(since, 0), until: moment(until, DAY), dates: dates.value };
    Object.assign(resource, { data: undefined, problem: undefined, source: withQuery(entries, { ...query, order: 'desc' }) }).load();
  };
  const save = async () => {
    if (download.isBusy) return;
    Object.assign(download, { isBusy: true, problem: undefined });
    redraw();
    try {
      const href = URL.createObjectURL(await csv(entries, query));
      h('a', { href, download: `${ledger}-${name}.csv` }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000);
    } catch (problem) {
      download.problem = problem;
    }
    download.isBusy = false;
    redraw();
  };
  const day = (label, field) => h('label', label, h('input', { type: 'date', name: field, min: '1970-01-01', max: '9998-12-31' }));
  const sums = ({ opening, closing, complete }) => h('p.sums',
    h('span', 'Opening ', h('strong', amount(opening))), h('span', 'Closing ', h('strong', amount(closing))),
    complete ? badge('good', 'Complete') : badge('plain', 'May still grow'));

  const draw = () => card({ title: 'Statement', note: 'newest first', tools: button('download', download.isBusy ? 'Downloading…' : 'CSV', save) },
    h('.filter', { 'data-key': 'filter' },
      h('form', { onsubmit, 'aria-label': 'Period of the statement' },
        day('From', 'since'), day('To', 'until'),
        h('label', 'By', h('select', { name: 'dates' }, ['posted', 'effective'].map(value => h('option', { value }, `${value} date`)))),
        h('button.button', 'Show')),
      resource.data && sums(resource.data)),
    download.problem && failure(download.problem, ' Nothing was downloaded.'),
    listed(resource, rows => entryTable(ledger, rows), empty('ledger', 'No entries in this period')));
  return { resource, draw };
}

export function account(ledger, name) {
  const own = new Resource(path`/ledgers/${ledger}/accounts/${name}`);
  const holds = new Resource(path`/ledgers/${ledger}/accounts/${name}/holds`);
  const entries = statement(ledger, name);
  const resources = [own, holds, entries.resource];
  const balances = it => figures([
    { label: 'Available', value: amount(it.available), unit: ledger, note: it.rule === 'no_credit_balance' ? 'the balance, plus what is held for it' : 'the balance, less what is held' },
    { label: 'Held', value: amount(it.held), unit: ledger, note: isZero(it.incoming) ? 'reserved by open holds' : `and ${amount(it.incoming)} is held for this account` },
    { label: 'Balance', value: amount(it.balance), unit: ledger, note: `${amount(it.credits)} in, ${amount(it.debits)} out` },
  ]);
  const labels = it => [it.closed && badge('warn', 'Closed'), h('span.tag', words(it.rule)), h('span.tag', `Code ${it.code}`)];

  const body = () => own.problem?.status === 404
    ? card({ title: 'Account' }, empty('plain', 'No such account', own.problem.detail))
    : [
      shown(own, balances),
      card({ title: 'Open holds' }, listed(holds, rows => holdTable(ledger, rows), h('p.nothing', 'None.'))),
      entries.draw(),
    ];
  const trail = [['Ledgers', '#/ledgers'], [ledger, hrefs.ledger(ledger)]];
  return { title: name, resources, draw: () => [heading({ title: name, trail, beside: own.data && labels(own.data), resources }), body()] };
}
