// The report of `drachma bench scale`: throughput by number of groups, relative to one group.

import { chart } from './chart.js';
import { h } from './dom.js';
import { plural, rounded, unique } from './format.js';
import { data, sentence, show } from './offline.js';
import { endedEarly, notices, top } from './parts.js';
import { badge, banner, card, table } from './ui.js';

const PARTNERS = { random: 'Random partners', local: 'Local partners', communities: 'Communities, after resharding' };

const { rows } = data;
/** Only these show the capacity of the nodes. */
const saturated = rows.filter(row => row.setup.groups > 1 && row.limit === 'nodes');
const times = ratio => `${rounded(ratio)} ×`;
const curveOf = ({ setup }) => `${setup.workload}${setup.replicas > 1 ? `, ${setup.replicas} replicas` : ''}`;

function verdict() {
  if (data.failure) return endedEarly(data.failure);
  if (saturated.length === 0) return banner('warn', 'Nothing to compare', 'No run of several groups had its nodes as the limit.');
  const best = saturated.reduce((one, other) => (other.ratio > one.ratio ? other : one));
  return banner('good', `Up to ${rounded(best.ratio)} times the throughput of one group (${best.title})`, 'Every audit was clean.');
}

function panel(partners) {
  const own = saturated.filter(row => row.setup.partners === partners);
  const curves = unique(own.map(curveOf));
  const counts = unique([1, ...own.map(row => row.setup.groups)]).sort((one, other) => one - other);
  const ratio = (curve, groups) => (groups === 1 ? 1 : own.find(row => curveOf(row) === curve && row.setup.groups === groups)?.ratio);
  return chart({
    title: PARTNERS[partners], note: 'relative to one group', axis: 'groups', caption: 'Groups',
    points: counts.map(groups => ({ at: groups, linear: groups, ...curves.map(curve => ratio(curve, groups)) })),
    start: 1, end: counts.at(-1), ticks: counts.map(at => ({ at, label: at })), when: groups => plural(groups, 'group'),
    series: [...curves.map((label, key) => ({ key, label })), { key: 'linear', label: 'linear', tone: 'plain' }],
    show: times, hasDots: true, hasArea: false,
  });
}

const results = () => card({ title: 'Results', note: 'medians' }, table([
  ['Setup', row => h('strong', sentence(row.title))],
  ['Runs', row => row.runs, 'number'],
  ['Per second', row => rounded(row.rate), 'number'],
  ['Gain', row => times(row.ratio), 'number'],
  ['Processor time', row => `${rounded(row.nodes_cpu_us)} µs`, 'number'],
  ['Limit', row => badge(row.limit === 'nodes' ? 'good' : 'warn', sentence(row.limit)), 'tight'],
], rows));

const quotas = unique(rows.map(row => row.setup.quota)).join(' or ');

show(() => [
  top('Throughput by number of groups', [`Each node had ${quotas} % of a core, in place of a machine of its own`]),
  verdict(),
  notices(data.warnings),
  h('.pair', unique(saturated.map(row => row.setup.partners)).map(panel)),
  results(),
]);
