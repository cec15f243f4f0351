// Follows `GET /cluster`, and summarises the cluster's state.

import { get, session } from './api.js';
import { h, redraw } from './dom.js';
import { ago, list, plural, unique } from './format.js';
import { failure, loading } from './resources.js';
import { card, empty, heading } from './ui.js';

/** The seconds of activity that nodes keep. */
const HISTORY = 600;
/** A report that is older than this many milliseconds says nothing about the present. */
const STALE_AFTER = 10_000;
/** Transactions across groups are normally in doubt for milliseconds. After this many, one is stuck. */
const STUCK_AFTER = 3_000;

/** The last report with the time of its arrival, the last problem, and the activity by the end of each period. */
export const cluster = { report: undefined, at: 0, problem: undefined, isPaused: false, activity: new Map() };

let isBusy = false;
let askedAt = 0;

export const isOperator = () => session.user?.permissions.includes('operate') ?? false;

export const isStale = () => Boolean(cluster.problem) || Date.now() - cluster.at > STALE_AFTER;

export function forget() {
  Object.assign(cluster, { report: undefined, at: 0, problem: undefined, isPaused: false, activity: new Map() });
  askedAt = 0;
}

/** Asks for a report if one is due: every two seconds, and every second during a move. */
export async function poll() {
  const interval = cluster.report?.moves.length ? 900 : 1900;
  if (isBusy || cluster.isPaused || !isOperator() || Date.now() - askedAt < interval) return;
  const { user } = session;
  const seconds = Math.min(HISTORY, Math.max(0, Math.ceil((Date.now() - cluster.at) / 1000)) + 10);
  [isBusy, askedAt] = [true, Date.now()];
  const result = await get(`/cluster?activity=${seconds}`).then(report => ({ report, at: Date.now() }), problem => ({ problem }));
  isBusy = false;
  if (user !== session.user) return;
  Object.assign(cluster, { problem: undefined }, result);
  if (result.report) remember(result.report.activity);
  redraw();
}

function remember({ period_seconds, data }) {
  for (const period of data) {
    const [at, committed, rejected] = [Date.parse(period.at), period.committed / period_seconds, period.rejected / period_seconds];
    const known = cluster.activity.get(at);
    // A node that stops takes its share of the past with it.
    if (!known || known.committed + known.rejected <= committed + rejected) cluster.activity.set(at, { ...period, at, committed, rejected });
  }
  const newest = Math.max(...cluster.activity.keys());
  for (const at of cluster.activity.keys()) if (at < newest - HISTORY * 1000) cluster.activity.delete(at);
}

export const dataGroups = report => report.groups.filter(group => !group.placement);

/** The milliseconds for which a transaction has been in doubt. */
export const ageOf = (report, transaction) => Date.parse(report.at) - Date.parse(transaction.since);

export const stuck = report => report.in_doubt.data.filter(it => ageOf(report, it) >= STUCK_AFTER);

/** The number of stuck transactions. The report lists only the oldest ones, so it may be a lower bound. */
export function stuckCount(report) {
  const { length } = stuck(report);
  return length > 0 && length === report.in_doubt.data.length && report.in_doubt.total > length ? `${length}+` : String(length);
}

export const stuckText = report => (stuckCount(report) === '1' ? '1 transaction is in doubt' : `${stuckCount(report)} transactions are in doubt`);

const isDegraded = group => group.replicas.some(replica => !replica.responds);

/** A group's state, as a tone and a few words. */
export function stateOf(group) {
  if (group.outage) return ['bad', 'Unavailable'];
  if (isDegraded(group)) return ['warn', group.tolerates ? 'Degraded' : 'No redundancy'];
  return group.change ? ['info', 'Changing members'] : ['good', 'Available'];
}

export function movesText({ moves }) {
  const shards = moves.filter(move => move.shard).length;
  const [from, to] = ['from', 'to'].map(side => list(unique(moves.map(move => move[side]))));
  const verb = moves.some(move => move.phase === 'paused') ? 'Paused: moving' : 'Moving';
  return `${verb} ${shards ? plural(shards, 'shard') : 'accounts'} from ${from} to ${to}`;
}

/** Whether the report may only show that its own node is cut off, while the cluster serves. */
export const mayBeCutOff = report => dataGroups(report).every(group => group.outage) && report.nodes.some(node => node.state !== 'up');

const CUT_OFF = {
  status: 0,
  title: 'No group is available from here',
  detail: 'This node may be cut off from the others. Shards, moves and transactions in doubt may then be outdated: compare with another node.',
};

/** Everything that is worth a sentence, the worst first, as pairs of tone and sentence. */
export function verdicts(report) {
  const groups = dataGroups(report);
  const say = (tone, items, one, many) => items.length > 0 && [tone, `${list(items.map(it => it.id))} ${items.length > 1 ? many : one}`];
  const [out, serving] = [groups.filter(it => it.outage), groups.filter(it => !it.outage)];
  const waitedFor = unique(stuck(report).flatMap(it => it.waits_for));
  const having = (kind, items, field) => items.filter(item => report.problems.some(it => it.kind === kind && it[field] === item.id));
  const found = [
    say('bad', out, 'is unavailable', 'are unavailable'),
    say('bad', having('data_at_risk', report.groups, 'group'), 'may have lost data', 'may have lost data'),
    say('bad', having('memory_full', report.nodes, 'node'), 'is out of memory', 'are out of memory'),
    say('bad', having('disk_full', report.nodes, 'node'), 'has a full disk', 'have full disks'),
    say('bad', having('config_stale', report.nodes, 'node'), 'has a stale configuration', 'have stale configurations'),
    say('warn', having('disk_failing', report.nodes, 'node'), 'has a failing disk', 'have failing disks'),
    waitedFor.length > 0 && ['warn', `${stuckText(report)}, waiting for ${list(waitedFor)}`],
    say('warn', report.nodes.filter(it => it.state === 'down'), 'is down', 'are down'),
    say('warn', report.nodes.filter(it => it.state === 'unreachable'), 'is unreachable from here', 'are unreachable from here'),
    say('warn', report.nodes.filter(it => it.state === 'refused'), 'has a certificate problem', 'have certificate problems'),
    say('warn', serving.filter(it => isDegraded(it) && !it.tolerates), 'has no redundancy', 'have no redundancy'),
  ].filter(Boolean);
  const isFine = found.length === 0 && report.problems.length === 0;
  if (!isFine && found.length === 0) found.push(['warn', `${plural(report.problems.length, 'warning needs', 'warnings need')} attention`]);
  if (report.moves.length > 0) found.push(['info', movesText(report)]);
  found.push(...report.groups.filter(it => it.change).map(it => ['info', `${it.id} is ${it.change}`]));
  const several = groups.length === 2 ? 'Both groups' : `All ${groups.length} groups`;
  const all = groups.length > 1 ? `${several} are available` : `${groups[0]?.id} is available`;
  found.push(['good', out.length ? `${serving.length} of ${plural(groups.length, 'group')} ${serving.length === 1 ? 'is' : 'are'} available` : all]);
  const least = Math.min(...groups.map(it => it.tolerates));
  const survives = least ? `survives the loss of ${plural(least, 'node')}` : 'needs all its nodes';
  if (isFine) found.push(['good', `${groups.length > 1 ? (least ? 'Each' : 'At least one') : 'It'} ${survives}, and nothing needs attention`]);
  return found;
}

/** A page about the cluster, which `view` draws from the report. An old report loses its colours, so that green is never out of date. */
export function clusterPage(title, view, tools) {
  const body = () => {
    const { report, problem, at, isPaused } = cluster;
    if (!isOperator()) return card({ title: 'Cluster' }, empty('plain', 'This page needs the permission operate', 'Your token can read ledgers.'));
    if (!report) return problem ? failure(problem, ' Trying again.') : card({ title: 'Cluster' }, loading());
    const why = problem ?? { status: 0, title: isPaused ? 'Updates are paused' : 'Waiting for the cluster' };
    const age = h('span', { 'aria-live': 'off' }, ` This page shows the state of ${ago(at).replace('just now', 'a moment ago')}.`);
    return [isStale() ? failure(why, age) : mayBeCutOff(report) && failure(CUT_OFF), h('.stack', { class: isStale() && 'stale', 'data-key': 'report' }, view(report))];
  };
  return { title, isLive: true, draw: () => [heading({ title, tools: cluster.report && tools?.() }), body()] };
}
