// The overview: whether the cluster serves, how fast, and what needs attention.

import { chart } from './chart.js';
import { ageOf, cluster, clusterPage, isStale, stuck, stuckCount, verdicts } from './cluster.js';
import { h } from './dom.js';
import { compact, duration, latency, list, plural, sum, unique, words } from './format.js';
import { map } from './map.js';
import { banner, card, choice, figures, icon, prose } from './ui.js';

/** Further warnings are folded. */
const WARNINGS_SHOWN = 3;

/** The width of the charts, in seconds. */
let seconds = 120;

function summary(report) {
  const [[tone, headline], ...others] = verdicts(report);
  return banner(tone, isStale() ? `Last known: ${headline}` : headline, others.map(([, text]) => `${text}. `));
}

function keyFigures(report, points) {
  const recent = points.slice(-3);
  const [committed, rejected] = ['committed', 'rejected'].map(key => sum(recent, it => it[key]) / (recent.length || 1));
  const timed = recent.findLast(it => it.p99_us !== undefined);
  const [p99, unit] = timed ? latency(timed.p99_us) : [];
  const absent = report.nodes.filter(node => node.state !== 'up').map(node => node.id);
  const [oldest] = stuck(report);
  return figures([
    { label: 'Nodes up', value: report.nodes.length - absent.length, unit: `of ${report.nodes.length}`, tone: absent.length > 0 && 'bad',
      note: absent.length ? `without ${list(absent)}` : 'all respond' },
    { label: 'Committed', value: compact(committed), unit: 'per second', note: 'transfers and transactions' },
    { label: 'Latency, p99', value: p99, unit, note: timed ? `median ${latency(timed.p50_us).join(' ')}` : 'no writes' },
    { label: 'Rejected', value: compact(rejected), unit: 'per second',
      note: rejected ? `${((100 * rejected) / (committed + rejected)).toFixed(1)} % of outcomes` : 'none' },
    { label: 'In doubt', href: '#/in-doubt', value: stuckCount(report), tone: oldest && 'warn',
      note: oldest ? `oldest for ${duration(ageOf(report, oldest))}` : 'nothing is stuck' },
  ]);
}

/** One line for each problem, however many nodes report it. Outages come first. */
function warnings({ problems }) {
  const alike = Map.groupBy(problems, it => `${it.kind} ${it.advice}`);
  const line = same => {
    const [{ kind, advice, outage }] = same;
    const tone = outage || ['data_at_risk', 'memory_full', 'disk_full', 'config_stale'].includes(kind) ? 'bad' : 'warn';
    const subjects = unique(same.map(it => it.group ?? it.node).filter(Boolean));
    return h('li', { class: tone }, icon(tone),
      h('p', h('strong', words(kind), subjects.length > 0 && `: ${list(subjects)}`), h('span.muted', prose(unique(same.map(it => it.detail)).slice(0, 3).join('; ')))),
      h('p', prose(/^[ng]\d/.test(advice) ? advice : advice.charAt(0).toUpperCase() + advice.slice(1))));
  };
  const lines = [...alike.values()].sort(([one], [other]) => other.outage - one.outage).map(line);
  const folded = lines.splice(WARNINGS_SHOWN);
  return lines.length > 0 && card({ title: 'Needs attention' },
    h('ul.warnings', lines),
    folded.length > 0 && h('details', h('summary', plural(folded.length, 'more warning')), h('ul.warnings', folded)));
}

function charts(points) {
  const end = points.at(-1)?.at ?? 0;
  const start = end - seconds * 1000;
  const shared = {
    points: points.filter(it => it.at >= start), start, end, idle: `No writes in the last ${seconds / 60} minutes`,
    ticks: [start, (start + end) / 2, end].map(at => ({ at, label: at === end ? 'now' : `${duration(end - at)} ago` })),
    showsLast: true, when: at => `${new Date(at).toISOString().slice(11, 19)} UTC`,
  };
  const rates = [{ key: 'committed', label: 'Committed', tone: 'info' }, { key: 'rejected', label: 'Rejected', tone: 'warn' }];
  const latencies = [{ key: 'p99_us', label: 'p99', tone: 'violet' }, { key: 'p50_us', label: 'Median', tone: 'teal' }];
  return h('.pair', { 'data-key': 'charts' },
    chart({ ...shared, title: 'Rate', note: 'per second', series: rates, show: compact, floor: 4 }),
    chart({ ...shared, title: 'Write latency', series: latencies, show: micros => latency(micros).join(' '), floor: 1000 }));
}

export function overview() {
  const range = () => choice('Period of the charts', [[120, '2 min'], [600, '10 min']], seconds, chosen => (seconds = chosen));
  return clusterPage('Overview', report => {
    const points = [...cluster.activity.values()].sort((one, other) => one.at - other.at);
    const groups = card({ title: 'Groups', note: 'with their nodes and shards' }, map(report, 'boxes'));
    return [summary(report), keyFigures(report, points), groups, warnings(report), charts(points)];
  }, range);
}
