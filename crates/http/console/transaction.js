// A transaction: its outcome, its legs, and the transactions that belong to it.

import { Resource, isTransient, path } from './api.js';
import { ageOf, cluster, isStale } from './cluster.js';
import { h } from './dom.js';
import { date, duration, isZero, list, words } from './format.js';
import { accountLink, badge, banner, card, facts, fromTo, heading, money, shown, table, time, transactionLink } from './ui.js';

const HOLD_TONES = { open: 'info', captured: 'good' };
const KINDS = { posted: 'Transfer', held: 'Hold', captured: 'Capture', released: 'Release', reversed: 'Reversal' };
const REASONS = { exceeds_credits: 'insufficient funds', condition: 'a condition did not hold' };

const reason = code => REASONS[code] ?? words(code).toLowerCase();

function outcome(it) {
  if (it.outcome === 'committed') {
    const held = it.hold?.state === 'open' ? ' The amounts are held until they are captured or released.' : '';
    return banner('good', 'Committed', `Final since ${date(it.at)} UTC.${held}`);
  }
  const headline = it.code === 'cancelled' ? 'Cancelled' : `Rejected: ${reason(it.code)}${it.account ? ` (${it.account})` : ''}`;
  return banner('bad', headline, `Final since ${date(it.at)} UTC. No money moved. Another attempt needs a new key.`);
}

function legs({ transfers, pointer, code }) {
  // The pointer is into the request, whose own transfers come after those that it captures, releases or reverses.
  const [, part, index] = /^#\/(transfers|amounts)\/(\d+)/.exec(pointer) ?? [];
  const derived = transfers.filter(leg => !['posted', 'held'].includes(leg.effect)).length;
  const isFailing = at => at === Number(index) + (part === 'transfers' ? derived : 0);
  return table([
    ['Leg', (leg, at) => `${at + 1}. ${KINDS[leg.effect]}`, 'tight'],
    ['Accounts', (leg, at) => [
      fromTo(accountLink(leg.ledger, leg.from), accountLink(leg.ledger, leg.to)),
      isFailing(at) && badge('bad', `Failed: ${reason(code)}`),
    ], 'wide'],
    ['Code', leg => leg.code, 'number'],
    ...['captured', 'reversed'].map(key =>
      transfers.some(leg => leg[key] && !isZero(leg[key])) && [words(key), leg => leg[key] && money(leg[key]), 'number']),
    ['Amount', leg => h('strong', money(leg.amount, leg.ledger)), 'number'],
  ], transfers, { tone: (_, at) => isFailing(at) && 'failing' });
}

function record(it) {
  const { hold, metadata = {} } = it;
  const several = items => items?.length > 0 && h('.several', items);
  const details = facts([
    ['Decided (UTC)', time(it.at)],
    ['Effective (UTC)', it.effective_at && time(it.effective_at)],
    ['Reason', it.code && [h('code', it.code), it.pointer && [' at ', h('code', it.pointer)]]],
    ['Reference', it.reference && h('bdi', it.reference)],
    ['User', it.by],
    ['Groups', several(it.groups?.map((group, at) => h('span.tag', at ? group : `${group} (home)`)))],
    ['Hold', hold?.state && [badge(HOLD_TONES[hold.state] ?? 'plain', words(hold.state)), hold.ended_by && [' by ', transactionLink(hold.ended_by)]]],
    ['Expires (UTC)', hold?.expires_at && time(hold.expires_at)],
    ...['captures', 'releases', 'reverses'].map(key => [words(key), it[key] && transactionLink(it[key])]),
    ['Reversed by', several(it.reversals?.map(transactionLink))],
    ['New accounts', several(it.created?.map(account => accountLink(account.ledger, account.name)))],
  ]);
  const pairs = Object.entries(metadata).map(([key, value]) => [h('bdi', key), h('bdi', value)]);
  return [
    outcome(it),
    it.transfers.length > 0 && card({ title: 'Legs', note: 'all or nothing' }, legs(it)),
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
    && banner('plain', 'Not found yet', 'Not final: a request with this key may still arrive and commit. Only a cancel rules that out. This page keeps looking.');
}

export function transaction(id) {
  const resource = new Resource(path`/transactions/${id}`);
  const resources = [resource];
  return {
    title: id,
    resources,
    isWorthRetrying: problem => problem.status === 404 || isTransient(problem),
    draw: () => [heading({ title: id, trail: [['Transaction']], resources }), (!resource.data && withoutRecord(id, resource)) || shown(resource, record)],
  };
}
