// A transaction: its outcome, what has become of its money, its legs, and the transactions that belong to it.

import { Resource, get, isTransient, path } from './api.js';
import { ageOf, cluster, isStale } from './cluster.js';
import { h } from './dom.js';
import { amount, date, duration, isZero, list, total, words, zone } from './format.js';
import { FREEZES, HOLD_TONES, amounts, description, gross, paidLegs, reason, state, status, withEffect } from './payments.js';
import { accountLink, hrefs, shown, transactionLink } from './resources.js';
import { badge, banner, card, facts, figures, fromTo, heading, money, table, time } from './ui.js';

const KINDS = { posted: 'Transfer', held: 'Hold', captured: 'Capture', released: 'Release', reversed: 'Refund' };
/** The timeline reads this many related transactions. */
const RELATIVES = 25;

const relativesOf = it => [it.captures, it.releases, it.reverses, it.hold?.ended_by, ...(it.reversals ?? [])].filter(Boolean);

/** A transaction with its holds, captures, releases and refunds, and theirs, oldest first. Some may be hidden from the user. */
async function family(first, options) {
  const [found, seen] = [[first], new Set([first.id])];
  const read = id => get(path`/transactions/${id}`, options).catch(problem => ([403, 404].includes(problem.status) ? [] : Promise.reject(problem)));
  for (let last = [first]; last.length > 0;) {
    const ids = [...new Set(last.flatMap(relativesOf))].filter(id => !seen.has(id)).slice(0, RELATIVES + 1 - seen.size);
    ids.forEach(id => seen.add(id));
    last = (await Promise.all(ids.map(read))).flat();
    found.push(...last);
  }
  const isWhole = found.flatMap(relativesOf).every(id => found.some(it => it.id === id));
  return { members: found.sort((one, other) => one.at.localeCompare(other.at)), isWhole };
}

/** A row of figures for each ledger: how much was held, captured, released, paid and refunded. */
function sums(it, members) {
  const [held, paid] = [withEffect(it, 'held'), paidLegs(it, members)];
  const rest = key => leg => total([leg.amount], [leg[key] ?? '0']);
  const ended = { captured: 'Released', released: 'Released', expired: 'Expired' }[it.hold?.state];
  return [...new Set([...held, ...paid].map(leg => leg.ledger))].map(ledger => {
    const figure = (label, legs, amountOf) => {
      const some = legs.filter(leg => leg.ledger === ledger);
      return some.length > 0 && { label, value: amount(gross(some, amountOf)), unit: ledger };
    };
    const hold = [figure('Held', held), figure('Captured', held, leg => leg.captured), ended && figure(ended, held, rest('captured'))];
    const own = figure(it.captures ? 'Captured' : 'Paid', withEffect(it, 'posted', 'captured'));
    const refunds = [figure('Refunded', paid, leg => leg.reversed), figure('Not refunded', paid, rest('reversed'))];
    // A capture in parts holds the rest under its own name.
    const remainder = it.hold?.state === 'open' ? figure('Still held', held) : it.hold?.state !== 'captured' && ended && figure(ended, held);
    return figures(own ? [own, ...refunds, remainder] : [...hold, ...refunds]);
  });
}

function timeline(id, { members, isWhole }) {
  const expiries = members.filter(it => it.hold?.state === 'expired').map(it => ({ ...it, at: it.hold.expires_at ?? it.at, isExpiry: true }));
  const step = it => h('li', { 'aria-current': it.id === id && !it.isExpiry && 'true' },
    it.isExpiry ? badge('plain', 'Expired') : status(it),
    h('.what', it.id === id ? h('strong.name', id) : transactionLink(it.id), !it.isExpiry && description(it)),
    time(it.at),
    h('.number', amounts(it.isExpiry ? { transfers: withEffect(it, 'held') } : it)));
  return [
    h('ol.timeline', [...members, ...expiries].sort((one, other) => one.at.localeCompare(other.at)).map(step)),
    !isWhole && h('p.nothing', 'More transactions belong to it. They are too many for this page, or hidden from you.'),
  ];
}

function outcome(it) {
  if (it.outcome === 'committed') {
    const held = it.hold?.state === 'open' ? ' The amounts are held until they are captured or released.' : '';
    return banner('good', 'Committed', `Final since ${date(it.at)} ${zone}.${held}`);
  }
  const headline = it.code === 'cancelled' ? 'Cancelled' : `Rejected: ${reason(it.code)}${it.account ? ` (${it.account})` : ''}`;
  return banner('bad', headline, `Final since ${date(it.at)} ${zone}. No money moved. Another attempt needs a new name.`);
}

function legs({ transfers, pointer, code, account }) {
  // The pointer is into the request, whose own transfers come after those that it captures, releases or reverses.
  const [, part, index] = /^#\/(transfers|amounts)\/(\d+)/.exec(pointer) ?? [];
  const derived = transfers.filter(leg => !['posted', 'held'].includes(leg.effect)).length;
  // Each source of a transfer has a row, and they share its number.
  const numberOf = at => transfers.slice(0, at + 1).filter(leg => !leg.fallback).length;
  const failed = transfers.filter((_, at) => numberOf(at) - 1 === Number(index) + (part === 'transfers' ? derived : 0));
  const isFailing = at => transfers[at] === (failed.find(leg => leg.from === account) ?? failed[0]);
  return table([
    ['Leg', (leg, at) => `${numberOf(at)}. ${leg.fallback ? 'Next source' : KINDS[leg.effect]}`, 'tight'],
    ['Accounts', (leg, at) => [
      fromTo(accountLink(leg.ledger, leg.from), accountLink(leg.ledger, leg.to)),
      leg.forced && badge('warn', 'Forced'),
      isFailing(at) && badge('bad', `Failed: ${reason(code)}`),
    ], 'wide'],
    ['Code', leg => leg.code, 'number'],
    ...['captured', 'reversed'].map(key =>
      transfers.some(leg => leg[key] && !isZero(leg[key])) && [key === 'reversed' ? 'Refunded' : 'Captured', leg => leg[key] && money(leg[key]), 'number']),
    ['Amount', leg => h('strong', money(leg.amount, leg.ledger)), 'number'],
  ], transfers, { tone: (_, at) => isFailing(at) && 'failing' });
}

function updates({ updated, pointer, code }) {
  const terms = it => [it.frozen && FREEZES[it.frozen], it.overdraft_limit && `Overdraft limit ${amount(it.overdraft_limit)}`].filter(Boolean).join('; ') || 'Metadata';
  return table([
    ['Account', (it, at) => [accountLink(it.ledger, it.name), pointer === `#/update/${at}` && badge('bad', `Failed: ${reason(code)}`)]],
    ['Change', terms, 'wide'],
  ], updated);
}

function record(it, related) {
  const { hold, metadata = {} } = it;
  /** A text that leads to all payments that have it. */
  const searchable = text => (text ? h('a', { href: hrefs.payments({ text }) }, h('bdi', text)) : h('bdi'));
  const several = items => items?.length > 0 && h('.several', items);
  const details = facts([
    [`Decided (${zone})`, time(it.at)],
    [`Effective (${zone})`, it.effective_at && time(it.effective_at)],
    ['Reason', it.code && [h('code', it.code), it.pointer && [' at ', h('code', it.pointer)]]],
    ['Reference', it.reference && searchable(it.reference)],
    ['User', it.by],
    ['Groups', several(it.groups?.map((group, at) => h('span.tag', at ? group : `${group} (home)`)))],
    ['Hold', hold?.state && [badge(HOLD_TONES[hold.state] ?? 'plain', words(hold.state)), hold.ended_by && [' by ', transactionLink(hold.ended_by)]]],
    [`Expires (${zone})`, hold?.expires_at && time(hold.expires_at)],
    ...[['Captures', it.captures], ['Releases', it.releases], ['Refunds', it.reverses]].map(([label, id]) => [label, id && transactionLink(id)]),
    ['Refunded by', several(it.reversals?.map(transactionLink))],
    ['New accounts', several(it.created?.map(account => accountLink(account.ledger, account.name)))],
  ]);
  const pairs = Object.entries(metadata).map(([key, value]) => [h('bdi', key), searchable(value)]);
  return [
    outcome(it),
    it.outcome === 'committed' && sums(it, related.data?.members),
    related.target && card({ title: 'Timeline', note: `oldest first, in ${zone}` }, shown(related, found => timeline(it.id, found))),
    it.transfers.length > 0 && card({ title: 'Legs', note: 'all or nothing' }, legs(it)),
    it.updated && card({ title: 'Updates of accounts' }, updates(it)),
    h('.pair', card({ title: 'Details' }, details), card({ title: 'Metadata' }, pairs.length ? facts(pairs) : h('p.nothing', 'None.'))),
  ];
}

/** What to say while there is no record. Its absence is never final. */
function withoutRecord(id, { problem }) {
  const { report } = cluster;
  const open = !isStale() && report.in_doubt.data.find(it => it.named && it.id === id);
  if (open) {
    const detail = `Not final. It has been waiting for ${list(open.waits_for)} for ${duration(ageOf(report, open))}, and may still commit or be rejected.`;
    return [banner('warn', 'In doubt', detail, 'clock'), open.transfers.length > 0 && card({ title: 'Legs', note: 'all or nothing' }, legs(open))];
  }
  return problem?.status === 404
    && banner('plain', 'Not found yet', 'Not final: a request with this name may still arrive and commit. Only a cancel rules that out. This page keeps looking.');
}

export function transaction(id) {
  const resource = new Resource(path`/transactions/${id}`);
  const definition = new Resource(() => {
    const { transfers = [], created = [], updated = [] } = resource.data ?? {};
    const [first] = [...transfers, ...created, ...updated];
    return first && path`/ledgers/${first.ledger}`;
  });
  // Follows each reading of the record, which names the relatives.
  const hasStory = it => it && (relativesOf(it).length > 0 || it.hold?.state === 'expired');
  const related = new Resource(() => hasStory(resource.data) && `${resource.target} ${resource.at}`, (_, options) => family(resource.data, options));
  const draw = () => {
    const { data } = resource;
    const beside = data?.outcome === 'committed' && state(data, related.data?.members);
    return [
      heading({ title: id, trail: [['Payments', '#/transactions']], beside, resources: [resource] }),
      (!data && withoutRecord(id, resource)) || shown(resource, it => record(it, related)),
    ];
  };
  return { title: id, resources: [resource, related, definition], zone: () => definition.data?.time_zone, isWorthRetrying: problem => problem.status === 404 || isTransient(problem), draw };
}
