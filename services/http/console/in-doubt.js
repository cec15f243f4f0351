// The transactions across groups that are not decided everywhere, and what they wait for.

import { ageOf, clusterPage, mayBeCutOff, stuck, stuckText } from './cluster.js';
import { h } from './dom.js';
import { count, duration, list, plural, unique } from './format.js';
import { accountLink, transactionLink } from './resources.js';
import { badge, banner, card, empty, fromTo, money, table } from './ui.js';

function summary(report) {
  const { total, silent } = report.in_doubt;
  const unknown = silent.length > 0 && ` No replica of ${list(silent)} responds, so there may be more.`;
  const waitedFor = unique(stuck(report).flatMap(it => it.waits_for));
  if (waitedFor.length > 0) {
    const advice = `The money is safe, but these amounts stay reserved, and reads of these accounts wait. Each ends by itself as soon as ${list(waitedFor)} can be reached.`;
    return banner('warn', `${stuckText(report)}, waiting for ${list(waitedFor)}`, [advice, unknown], 'clock');
  }
  if (mayBeCutOff(report)) return banner('warn', 'Unknown', 'The replicas that respond have no leader, so they may lack recent transactions.');
  if (unknown) return banner('warn', 'Nothing is stuck in the groups that respond', unknown);
  return banner('good', 'Nothing is stuck', total ? `${plural(total, 'transaction is', 'transactions are')} being committed right now.` : 'Every transaction across groups is decided.');
}

function rows(report) {
  const serves = id => report.groups.some(group => group.id === id && !group.outage);
  const first = (it, view) => (it.transfers.length > 0 ? view(it.transfers[0]) : undefined);
  return table([
    ['Transaction', it => (it.named ? transactionLink(it.id) : h('span.name', it.id))],
    ['In doubt for', it => h('strong', duration(ageOf(report, it))), 'tight'],
    ['Amount', it => first(it, leg => money(leg.amount, leg.ledger)), 'number'],
    ['Accounts', it => first(it, leg => [
      fromTo(accountLink(leg.ledger, leg.from), accountLink(leg.ledger, leg.to)),
      it.transfers.length > 1 && h('p.muted', `and ${plural(it.transfers.length - 1, 'more leg')}`),
    ]), 'wide'],
    ['Held by', it => list(it.held_by) || undefined],
    ['Decided by', it => it.home],
    ['Waits for', it => it.waits_for.map(id => (serves(id) ? badge('plain', id) : badge('bad', `${id} is unavailable`)))],
  ], stuck(report));
}

export const inDoubt = () => clusterPage('In doubt', report => {
  const { total, data } = report.in_doubt;
  const nothing = 'A transaction across groups is in doubt between its votes and its decision, normally for milliseconds. It appears here after three seconds.';
  return [
    summary(report),
    card({ title: 'Stuck transactions', note: total > data.length ? `the oldest of about ${count(total)}` : 'oldest first' },
      stuck(report).length > 0 ? rows(report) : empty('clock', 'None', nothing)),
  ];
});
