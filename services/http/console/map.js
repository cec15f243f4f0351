// Draws the map of groups with their nodes and shards. A moving shard has an arrow to its future place, and flies there when it has moved.

import { dataGroups, stateOf } from './cluster.js';
import { h, patch, svg } from './dom.js';
import { bytes, compact, count, date, duration, latency, plural, sum } from './format.js';
import { badge, meter } from './ui.js';

/** With more shards, cells are too small for their numbers. */
const NUMBERED = 256;

function replicaChip(report, group, replica) {
  const node = report.nodes.find(it => it.id === replica.node);
  const isLeader = group.leader === replica.node;
  const role = isLeader ? 'leader' : replica.role === 'voter' ? 'follower' : replica.role;
  const [tone, text] = !replica.responds ? ['bad', node?.state === 'up' ? 'silent' : node?.state ?? 'down']
    : group.outage ? ['warn', 'no leader']
    : replica.change ? ['info', replica.role === 'learner' ? 'joining' : 'leaving']
    : ['good', role];
  const lag = !isLeader && replica.responds && replica.lag !== undefined && `lag ${compact(replica.lag)}`;
  return nodeChip(node ?? { id: replica.node }, [tone, isLeader && 'leader'], text, lag, replica.round_trip_us);
}

function nodeChip(node, tone, text, lag, roundTrip) {
  const time = (label, micros, title) => micros !== undefined && [' ', h('span.time', { title }, `${label} ${latency(micros).join(' ')}`)];
  const title = [node.address, node.zone && `zone ${node.zone}`, node.uptime_seconds && `up for ${duration(node.uptime_seconds * 1000)}`,
    node.erased_before && `has erased values replaced before ${date(node.erased_before)} UTC`];
  return h('li.node', { class: tone, title: title.filter(Boolean).join(', ') },
    h('strong', node.id), ' ', lag && h('span.lag', lag), ' ', h('span.role', text),
    time('sync', node.sync_us, 'The duration of a sync of its log'), time('RTT', roundTrip, 'The round trip from the leader'));
}

function shardCells(report, group, marked) {
  const moves = new Map(report.moves.map(move => [move.shard, move]));
  const cell = (shard, kind, text) => h('span.shard',
    { class: [kind, shard.id === marked && 'marked'], 'data-key': `${shard.id} ${kind === 'arriving'}`, 'data-shard': shard.id, title: `${shard.id}: ${text}` },
    shard.id.slice(1));
  const own = report.shards.filter(shard => shard.group === group.id);
  const cells = report.shards.map(shard => {
    const move = moves.get(shard.id);
    if (shard.group !== group.id) return move?.to === group.id && cell(shard, 'arriving', `on its way from ${move.from}`);
    if (move && move.to !== group.id) return cell(shard, move.phase === 'planned' ? 'planned' : 'leaving', `${move.phase}, to ${move.to}`);
    const size = shard.accounts === undefined ? 'size unknown' : `${plural(shard.accounts, 'account')}, ${plural(shard.keys, 'key')}, ${bytes(shard.disk_bytes)}`;
    return cell(shard, null, size);
  });
  const label = `${plural(own.length, 'shard')}: ${own.slice(0, 32).map(it => it.id).join(', ')}${own.length > 32 ? ' and more' : ''}`;
  return h('.shards', { role: 'img', 'aria-label': label }, cells);
}

function groupBox(report, group, marked) {
  const [tone, state] = stateOf(group);
  const own = report.shards.filter(shard => shard.group === group.id);
  const known = own.every(shard => shard.accounts !== undefined);
  return h('section.group', { class: [tone, group.id === marked && 'marked'], 'data-key': group.id, 'aria-label': `Group ${group.id}` },
    h('header', h('h3', group.id), badge(tone, state)),
    h('ul.nodes', group.replicas.map(replica => replicaChip(report, group, replica))),
    h('p.size', plural(own.length, 'shard'), known && ` · ${count(sum(own, it => it.accounts))} accounts`,
      group.disk_bytes !== undefined && ` · ${bytes(group.disk_bytes)}`),
    shardCells(report, group, marked),
    group.load !== undefined && !group.outage && h('p.load', { title: 'Operations per second, and how busy the leader is' },
      h('span', `${compact(group.load)} op/s`), ' ', meter(group.busy_percent / 100, group.busy_percent >= 80 ? 'warn' : 'info'),
      h('span', `${group.busy_percent} % busy`)));
}

/** The map, as `boxes` or as `lanes`. `marked` is the id of a group or a shard that stands out. */
export function map(report, layout, marked) {
  const placement = report.groups.find(group => group.placement);
  const used = new Set(dataGroups(report).flatMap(group => group.replicas.map(replica => replica.node)));
  const spare = report.nodes.filter(node => !used.has(node.id));
  const aside = (title, chips) => h('section', { 'aria-label': title }, h('h3', title), h('ul.nodes', chips));
  return [
    h('.map', { class: [layout, report.shards.length > NUMBERED && 'dense'] },
      dataGroups(report).map(group => groupBox(report, group, marked)),
      svg('svg.arrows', { 'aria-hidden': 'true', 'data-drawn-later': true })),
    (placement || spare.length > 0) && h('footer.asides',
      placement && aside(`Placement group ${placement.id}`, placement.replicas.map(replica => replicaChip(report, placement, replica))),
      spare.length > 0 && aside('Without data', spare.map(node => nodeChip(node, node.state === 'up' ? 'good' : 'bad', node.state)))),
  ];
}

/** The group and the centre of each shard when the map was last drawn. */
let before = { root: undefined, places: new Map() };

/** Adds what depends on the layout: the arrows, and the flight of shards that have changed their group. */
export function finishMap() {
  const root = document.querySelector('.map');
  if (!root) return;
  const origin = root.getBoundingClientRect();
  const place = cell => {
    const { left, top, width, height } = cell.getBoundingClientRect();
    const box = cell.closest('.group');
    const [x, y] = [left + width / 2 - origin.left, top + height / 2 - origin.top];
    return { cell, box, group: box.dataset.key, x, y, radius: height / 2 };
  };
  const places = new Map([...root.querySelectorAll('.shard:not(.arriving)')].map(cell => [cell.dataset.shard, place(cell)]));
  const arrows = [...root.querySelectorAll('.shard.arriving')].map(cell => [places.get(cell.dataset.shard), place(cell)]);
  patch(root.querySelector('.arrows'), arrows.filter(([from]) => from?.cell.matches('.leaving')).map(([from, to]) => arrow(from, to)));

  if (before.root === root && !matchMedia('(prefers-reduced-motion: reduce)').matches) {
    for (const [shard, { cell, group, x, y }] of places) {
      const old = before.places.get(shard);
      if (!old || old.group === group) continue;
      const lit = { background: 'var(--info)', color: 'var(--surface)', zIndex: 2 };
      cell.animate([{ ...lit, translate: `${old.x - x}px ${old.y - y}px`, easing: 'ease-in-out' }, { ...lit, translate: '0 0', offset: 0.4 }], 2000);
    }
  }
  before = { root, places };
}

/** A curve from one cell to another. Between boxes in a row, it runs below them. */
function arrow(from, to) {
  const isLevel = from.box.offsetTop === to.box.offsetTop;
  const [out, into] = isLevel ? [1, 1] : to.y > from.y ? [1, -1] : [-1, 1];
  const [start, tip] = [from.y + out * from.radius, to.y + into * (to.radius + 2)];
  const [middle, end] = [(start + tip) / 2, tip + into * 6];
  const [floor, turn] = [from.box.offsetTop + from.box.offsetHeight + 7, 10 * Math.sign(to.x - from.x)];
  const course = isLevel
    ? `V${floor - 10}q0 10 ${turn} 10H${to.x - turn}q${turn} 0 ${turn} -10V${end}`
    : `C${from.x} ${middle} ${to.x} ${middle} ${to.x} ${end}`;
  return svg('g', svg('path.flow', { d: `M${from.x} ${start}${course}` }), svg('path.head', { d: `M${to.x} ${tip}l-4.5 ${into * 8}h9Z` }));
}
