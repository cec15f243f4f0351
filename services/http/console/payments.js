// The list of payments, and how a transaction is summed up in one row.

import { Pages, Resource, get, path, rowsOf, withQuery } from './api.js';
import { h, redraw } from './dom.js';
import { choose, filters, input, period, periodFields, query, select, tabs, viewOf } from './filter.js';
import { day, decimal, isZero, plural, total, typedAmount, unique, units, words, zone } from './format.js';
import { accountLink, listed, transactionLink } from './resources.js';
import { badge, button, card, empty, fromTo, heading, money, signed, table, time } from './ui.js';

const OUTCOMES = [['any', 'All'], ['committed', 'Committed'], ['rejected', 'Rejected']];
const REASONS = {
  exceeds_credits: 'insufficient funds', exceeds_debits: 'balance would be positive', condition: 'a condition did not hold',
  closed: 'account closed', period_closed: 'period closed', pending_expired: 'hold expired', pending_already_posted: 'hold already captured',
  pending_already_voided: 'hold already released', exceeds_pending_amount: 'more than was held', exceeds_reversible: 'more than was paid',
  frozen: 'account frozen', no_floor: 'the account cannot have an overdraft limit',
};
const MOVING = ['posted', 'captured', 'reversed'];
const KINDS = {
  posted: ['good', 'Paid'], captured: ['good', 'Capture'], reversed: ['plain', 'Refund'], held: ['info', 'Hold'], released: ['plain', 'Release'],
};

export const HOLD_TONES = { open: 'info', captured: 'good' };
export const FREEZES = { no: 'Not frozen', debits: 'Debits frozen', all: 'Frozen' };

export const reason = code => REASONS[code] ?? words(code).toLowerCase();

export const withEffect = (it, ...effects) => it.transfers.filter(leg => effects.includes(leg.effect));

/** The legs that say what a transaction is about: those that move money, or else those that hold it, or else all. */
const mainLegs = it => [withEffect(it, ...MOVING), withEffect(it, 'held')].find(legs => legs.length) ?? it.transfers;

/** The amount of some legs of one ledger: what their payers lose. So money that an account passes on counts once. */
export function gross(legs, amountOf = leg => leg.amount) {
  const lost = new Map();
  let largest = 0n;
  for (const leg of legs) {
    const amount = units(amountOf(leg) ?? '0');
    lost.set(leg.from, (lost.get(leg.from) ?? 0n) + amount);
    lost.set(leg.to, (lost.get(leg.to) ?? 0n) - amount);
    if (amount > largest) largest = amount;
  }
  const all = [...lost.values()].reduce((sum, it) => (it > 0 ? sum + it : sum), 0n);
  // Money that goes round in a circle has no payer.
  return decimal(all > largest ? all : largest, legs[0].amount);
}

/** Pairs of ledger and amount. */
export const grossByLedger = it => [...Map.groupBy(mainLegs(it), leg => leg.ledger)].map(([ledger, legs]) => [ledger, gross(legs)]);

/** A transaction's amount in each ledger. With an account, it is what that gains or loses; or grey, if no money has moved. */
export function amounts(it, { ledger, account } = {}) {
  const own = it.transfers.filter(leg => leg.ledger === ledger && [leg.from, leg.to].includes(account));
  const legs = mainLegs(own.length > 0 ? { transfers: own } : it);
  if (legs.length === 0) return undefined;
  if (own.length > 0 && it.outcome === 'committed' && MOVING.includes(legs[0].effect)) {
    const [gained, lost] = ['to', 'from'].map(end => legs.filter(leg => leg[end] === account).map(leg => leg.amount));
    return h('strong', signed(total(gained, lost), ledger));
  }
  return grossByLedger({ transfers: legs }).map(([name, sum]) => h(account ? 'span.muted.line' : 'strong.line', money(sum, name)));
}

/** What a transaction did when it was decided. */
export function status(it) {
  if (it.outcome !== 'committed') return it.code === 'cancelled' ? badge('plain', 'Cancelled') : badge('bad', 'Rejected');
  if (withEffect(it, 'reversed').some(leg => leg.forced)) return badge('warn', 'Chargeback');
  if (it.transfers.some(leg => leg.forced)) return badge('warn', 'Forced');
  return badge(...(KINDS[mainLegs(it)[0]?.effect] ?? ['plain', 'Committed']));
}

/** The legs that were paid and can be refunded. Those of a hold are in its capture. */
export function paidLegs(it, members = []) {
  const own = withEffect(it, 'posted', 'captured');
  const capture = members.find(other => other.id === it.hold?.ended_by);
  return own.length > 0 || !capture ? own : withEffect(capture, 'captured');
}

/** What has become of a transaction's hold, in words. */
function holdState(it) {
  const isPart = it.hold.state === 'captured' && withEffect(it, 'held').some(leg => leg.captured !== leg.amount);
  return isPart ? 'Partly captured' : it.hold.state === 'open' ? 'Held' : words(it.hold.state);
}

/** Whether it has moved money and held more, as a capture in parts does. The end of that hold says nothing about the money that has moved. */
const holdsRest = it => Boolean(it.hold?.state) && withEffect(it, ...MOVING).length > 0;

/** What has become of a committed transaction. */
export function state(it, members) {
  const paid = paidLegs(it, members);
  if (paid.some(leg => leg.reversed && !isZero(leg.reversed))) {
    return badge('plain', paid.every(leg => isZero(total([leg.amount], [leg.reversed ?? '0']))) ? 'Refunded' : 'Partly refunded');
  }
  return it.hold?.state && !holdsRest(it) ? badge(HOLD_TONES[it.hold.state] ?? 'plain', holdState(it)) : status(it);
}

/** Adds to each row of a list what has become of it. A list has only the records, which never change. */
export function withStates(rows, options) {
  const read = id => get(path`/transactions/${id}`, options);
  return Promise.all(rows.map(async row => {
    if (row.outcome !== 'committed' || withEffect(row, 'posted', 'held', 'captured').length === 0) return row;
    try {
      const now = await read(row.id);
      const capture = now.hold?.state === 'captured' && now.hold.ended_by;
      return { ...now, members: capture ? [await read(capture)] : [] };
    } catch {
      return { ...row, isStateUnknown: true };
    }
  }));
}

/** Reads a page for `paymentTable`. */
export async function paymentRows(target, options) {
  const page = await rowsOf(target, options);
  return { ...page, data: await withStates(page.data, options) };
}

function statusCell(row) {
  if (row.isStateUnknown) return [badge('warn', 'Committed'), h('p.muted', 'Present state unknown')];
  return [
    state(row, row.members),
    holdsRest(row) && h('p.muted', `Rest ${holdState(row).toLowerCase()}`),
    row.code && row.code !== 'cancelled' && h('p.muted', words(reason(row.code))),
  ];
}

export const textsOf = it => [it.reference, ...Object.values(it.metadata ?? {})].filter(Boolean);

/** The reference and the metadata of a transaction or an entry, as far as they fit in a line. */
export const description = it => textsOf(it).length > 0 && h('p.muted.clipped', textsOf(it).map((text, at) => [at > 0 && ' · ', h('bdi', text)]));

/** `about` may have the `ledger` and the `account` whose payments these are, and the `zoneOf` each ledger. */
export function paymentTable(rows, about = {}) {
  const accounts = it => {
    const legs = mainLegs(it).toSorted((one, other) => (one.ledger === other.ledger ? other.amount - one.amount : 0));
    const leg = legs.find(({ from, to }) => [from, to].includes(about.account)) ?? legs[0];
    if (!leg && it.updated) return h('span.muted', `Updates ${plural(it.updated.length, 'account')}`);
    if (!leg) return it.created && h('span.muted', `Creates ${plural(it.created.length, 'account')}`);
    return [
      fromTo(accountLink(leg.ledger, leg.from), accountLink(leg.ledger, leg.to)),
      it.transfers.length > 1 && h('p.muted', `and ${plural(it.transfers.length - 1, it.transfers.slice(1).every(({ fallback }) => fallback) ? 'more source' : 'more leg')}`),
    ];
  };
  return table([
    ['Amount', it => amounts(it, about), 'number sum'],
    ['Status', statusCell, 'aside'],
    ['Transaction', it => [transactionLink(it.id), description(it)], 'lead'],
    ['Accounts', accounts, 'rest'],
    [`Date (${zone})`, it => [time(it.at), it.effective_at && h('p.muted', `effective ${day(it.effective_at, about.zoneOf?.(it.transfers[0]?.ledger))}`)], 'tight sub'],
  ], rows, { kind: 'brief payments' });
}

export function payments() {
  const ledgers = new Resource('/ledgers?limit=1000');
  const known = () => ledgers.data?.data ?? [];
  const zoneOf = ledger => known().find(({ name }) => name === ledger)?.time_zone;
  /** The zone of the chosen ledger, or the one that all share. */
  const sharedZone = () => {
    if (query().ledger) return zoneOf(query().ledger);
    const zones = unique(known().map(({ time_zone }) => time_zone));
    return zones.length === 1 ? zones[0] : undefined;
  };
  const shownPeriod = () => {
    const { since, until, dates } = period();
    const bound = plain => plain && (sharedZone() ? plain : `${plain}T00:00:00Z`);
    return { since: bound(since), until: bound(until), dates };
  };
  const chosen = () => {
    const { text, account, amount = '', ledger = (account || amount) && known().length === 1 ? known()[0].name : undefined } = query();
    const [least, most = least] = amount.split(/\s*(?:-|–|\.\.)\s*/).map(it => typedAmount(it, known().find(({ name }) => name === ledger)?.scale));
    return { text, ledger, account, min_amount: least, max_amount: most, ...shownPeriod() };
  };
  const pages = new Pages(() => {
    const needsLedgers = ['account', 'amount', 'from', 'to'].some(name => query()[name]) && !ledgers.data && !ledgers.problem;
    return !needsLedgers && withQuery('/transactions', { outcome: viewOf(OUTCOMES), ...chosen() });
  }, paymentRows);
  const drawPeriod = periodFields();
  /** Whether a phone shows all fields. */
  let isOpen = false;

  const fields = count => {
    const { ledger } = query();
    const names = new Set([...known().map(it => it.name), ledger].filter(Boolean));
    // Names and decimals mean nothing without their ledger.
    const inLedger = placeholder => (names.size === 1 || ledger ? { placeholder } : { placeholder: 'Choose a ledger', disabled: true });
    const toggle = () => ((isOpen = !isOpen), redraw());
    const clear = () => choose(Object.fromEntries(Object.keys(query()).filter(name => name !== 'view').map(name => [name])));
    return filters('Filters',
      input('Text', 'text', { type: 'search', placeholder: 'Name, reference, metadata' }),
      button('filter', count > 0 ? `Filters (${count})` : 'Filters', toggle, { class: 'unfold', 'aria-expanded': String(isOpen) }),
      h('.folded',
        select('Ledger', 'ledger', [['', 'All'], ...[...names].map(name => [name, name])], ledger ?? '',
          name => choose(name ? { ledger: name } : { ledger: '', account: '', amount: '' })),
        input('Account', 'account', inLedger('Any')),
        input('Amount of a leg', 'amount', inLedger('20.00, or 20-50')),
        drawPeriod(),
        count > 0 && button(null, 'Clear', clear)));
  };
  const draw = () => {
    const { text, ledger, account, since, until } = chosen();
    const count = [text, query().ledger, account, query().amount, since || until].filter(Boolean).length;
    const nothing = count > 0 || viewOf(OUTCOMES) !== 'any'
      ? empty('search', 'No payments match', text ? 'The text must be a whole name, reference or metadata value. The search box at the top also finds parts.' : 'Try fewer filters.')
      : empty('payment', 'No payments yet', 'Transactions with a name appear here, also rejected ones. Send one with `POST /v1/transactions`');
    return [
      heading({ title: 'Payments', resources: [pages] }),
      tabs(OUTCOMES),
      fields(count),
      card({ title: 'Transactions', note: 'newest first' }, listed(pages, rows => paymentTable(rows, { ledger, account, zoneOf }), nothing)),
    ];
  };
  return { title: 'Payments', zone: sharedZone, resources: [pages, ledgers], draw };
}
