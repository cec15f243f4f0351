// Shards and events: where the shards are, which are moving, and the changes that the cluster executes.

import { clusterPage, dataGroups, movesText } from './cluster.js';
import { h } from './dom.js';
import { count, duration, plural, words } from './format.js';
import { map } from './map.js';
import { badge, banner, card, empty, fromTo, meter, prose, table, time } from './ui.js';

/** The stages of a move, each with its phases. A move that is paused or waits is in none. */
const STAGES = [['Copy', 'copying'], ['Drain', 'draining'], ['Freeze', 'frozen'], ['Hand over', 'committed']];
const EVENT_TONES = { running: 'info', done: 'good', failed: 'bad', paused: 'warn', cancelling: 'warn' };

function stages({ phase }) {
  const current = STAGES.findIndex(([, it]) => it === phase);
  if (current < 0) return badge('warn', words(phase));
  const stage = ([label], at) => h('li', { class: at < current && 'past', 'aria-current': at === current && 'step' }, label);
  return h('ol.stages', STAGES.map(stage));
}

function moves(report) {
  const [begun, planned] = [report.moves.filter(it => it.phase !== 'planned'), report.moves.filter(it => it.phase === 'planned')];
  return begun.length > 0 && card({ title: 'Moves', note: planned.length > 0 && `${count(planned.length)} more planned` }, table([
    ['Shard', it => h('strong', it.shard ?? 'accounts')],
    ['Route', it => fromTo(it.from, it.to)],
    ['Stage', stages],
    ['Progress', it => it.detail && prose(it.detail), 'wide'],
  ], begun));
}

function events({ events, at }) {
  if (!events) return empty('warn', 'Events are unknown', 'The placement group has no leader. Requests and moves that have begun continue.');
  if (events.length === 0) return empty('shards', 'No changes yet', 'Moves, new groups and member changes appear here. Try `drachma shard move s0 g2`');
  const hasEnded = it => ['done', 'failed', 'cancelled'].includes(it.state);
  return table([
    ['Event', it => h('strong', `${it.number}. ${words(it.kind)}`), 'tight'],
    ['What', it => [it.subject, [it.reason, it.detail].filter(Boolean).map(text => h('p.muted', prose(text)))], 'wide'],
    ['State', it => badge(EVENT_TONES[it.state] ?? 'plain', words(it.state))],
    ['Steps', it => h('span.progress', meter(it.done / it.steps, EVENT_TONES[it.state] ?? 'plain'), `${count(it.done)} of ${count(it.steps)}`)],
    ['By', it => it.by],
    ['Submitted (UTC)', it => time(it.submitted_at)],
    ['Duration', it => duration(Date.parse(hasEnded(it) ? it.changed_at : at) - Date.parse(it.submitted_at)), 'number'],
  ], events);
}

const key = () => h('.key', { 'aria-hidden': 'true' },
  [['', 'at rest'], ['planned', 'planned'], ['leaving', 'moving'], ['arriving', 'its new place']].map(([kind, text]) => h('span', h('i.shard', { class: kind }), text)));

export const shards = marked => clusterPage('Shards and events', report => [
  report.moves.length > 0 && banner('info', movesText(report), 'Shards stay available while they are copied. Writes wait only during the handover.'),
  card({ title: 'Shards', note: `${count(report.shards.length)} in ${plural(dataGroups(report).length, 'group')}`, tools: key() }, map(report, 'lanes', marked)),
  moves(report),
  card({ title: 'Events' }, events(report)),
]);
