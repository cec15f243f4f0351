// The load report: of one run, or a comparison of several, such as those of a sweep.

import { bars, chart, roundTicks } from './chart.js';
import { h } from './dom.js';
import { compact, count, plural, rounded, sum, unique, words } from './format.js';
import { data, secondsText, sentence, show, timeFigure, timeText } from './offline.js';
import { conditions, notices, rateText, top } from './parts.js';
import { badge, banner, card, choice, figures, table } from './ui.js';

const AUDIT_TONES = { clean: 'good', incomplete: 'warn', violated: 'bad' };
const SWEPT = {
  clients: 'Clients', batch: 'Operations per request', connections: 'Connections', 'in-flight': 'Requests in flight per client',
  rate: 'Offered operations per second', across: 'Transfers across groups, %', reads: 'Reads, %',
};

const { runs } = data;
/** The run whose details are shown. */
let chosen = 0;

const throughput = run => run.committed_per_s + run.held_per_s + run.read_per_s;
const unanswered = ({ outcomes }) => outcomes.unknown + outcomes.unsent + outcomes.refused;
const failed = run => unanswered(run) + run.outcomes.rejected;
const total = run => failed(run) + sum(['committed', 'held', 'read', 'replayed'], key => run.outcomes[key]);

/** The latency of all requests of a run, if it has any. */
const overall = (run, key) => (run.overall_latency_us.count > 0 ? run.overall_latency_us[key] : undefined);

function noun(run) {
  if (run.read_per_s + run.held_per_s > 0) return 'operations';
  return { payments: 'payments', transfer: 'transfers', ledger: 'transfers' }[run.load.workload] ?? 'transactions';
}

/** The option that a sweep has varied, if all runs are of one sweep. Their names are then like `clients 10`. */
function sweptOption() {
  const options = unique(runs.map(run => run.name.match(/^([a-z-]+) \d+$/)?.[1]));
  return runs.length > 1 && options.length === 1 && Object.hasOwn(SWEPT, options[0]) ? options[0] : undefined;
}

function verdict() {
  const best = runs.reduce((one, other) => (throughput(other) > throughput(one) ? other : one));
  const rate = `${rounded(throughput(best))} ${noun(best)} a second${best.load.rate ? ', at a fixed offered rate' : ''}`;
  const result = best.wall_s === 0 ? 'Nothing was measured' : runs.length > 1 ? `Up to ${rate} (${best.name})` : rate;
  const withAudit = wanted => runs.find(run => run.audit.verdict === wanted);
  const violated = withAudit('violated');
  if (violated) return banner('bad', 'The audit found an error', sentence(violated.audit.findings[0] ?? ''));

  const lost = sum(runs, unanswered);
  const problems = [
    runs.some(run => run.interrupted) && 'The run was interrupted.',
    lost > 0 && `${plural(lost, 'operation')} of ${count(sum(runs, total))} got no final outcome.`,
    runs.some(run => run.wall_s > 0 && throughput(run) === 0) && 'A run committed nothing, and read nothing.',
    withAudit('incomplete') && 'The audit is incomplete.',
  ].filter(Boolean);
  if (problems.length > 0) return banner('warn', result, problems.join(' '));
  const audit = runs.length > 1 ? 'Every audit is clean.' : `The audit is ${best.words.audit.replace(',', ':')}.`;
  return banner('good', result, `Every operation got a final outcome. ${audit}`);
}

/** The warnings of all runs. One that only some have names them. */
function warnings() {
  return unique(runs.flatMap(run => run.warnings)).map(warning => {
    const affected = runs.filter(run => run.warnings.includes(warning));
    return affected.length === runs.length ? warning : `${warning} (${affected.map(run => run.name).join('; ')})`;
  });
}

function mainFigures(run) {
  const cost = run.per_operation;
  const measured = `measured for ${secondsText(run.wall_s)}`;
  return figures([
    { label: 'Throughput', value: rounded(throughput(run)), unit: 'per second', note: run.load.rate ? `of ${count(run.load.rate)} offered` : measured },
    { label: 'Median latency', ...timeFigure(overall(run, 'p50')), note: run.load.batch > 1 ? 'of a whole batch' : 'of a request' },
    { label: 'Latency, p99', ...timeFigure(overall(run, 'p99')), note: overall(run, 'max') && `maximum ${timeText(overall(run, 'max'))}` },
    { label: 'Longest pause', ...timeFigure(run.longest_gap_ms * 1000), note: 'without any response' },
    { label: 'Failed', value: count(failed(run)), note: `of ${plural(total(run), 'operation')}`, tone: unanswered(run) > 0 && 'warn' },
    cost && cost.nodes_cpu_us !== null && { label: 'Processor time', value: rounded(cost.nodes_cpu_us), unit: 'µs', note: 'per operation, all nodes' },
  ]);
}

function overTime(run) {
  const points = run.over_time.map(point => ({ ...point, at: point.at_s }));
  const end = Math.max(points.at(-1)?.at ?? 0, run.wall_s, 0.001);
  const isLate = end > run.wall_s;
  const axis = {
    points, start: 0, end, ticks: roundTicks(end, secondsText), when: secondsText,
    bands: isLate ? [{ from: run.wall_s, to: end, tone: 'plain' }] : [],
    caption: isLate ? 'Time; shaded: the last requests, after the measurement' : 'Time since the end of the warm-up',
  };
  const rates = [{ key: 'per_s', label: 'Done', tone: 'info', summary: rateText(throughput(run)) }];
  if (failed(run) > 0) rates.push({ key: 'failed_per_s', label: 'Failed', tone: 'bad' });
  const latencies = [['p50', 'Median', 'teal'], ['p99', 'p99', 'violet'], ['max', 'Maximum', 'plain']]
    .map(([key, label, tone]) => ({ key, label, tone, summary: overall(run, key) && timeText(overall(run, key)) }));
  return h('.pair',
    chart({ ...axis, title: 'Throughput', note: `${noun(run)} per second`, series: rates, show: compact, tell: rateText, idle: 'No responses' }),
    chart({ ...axis, title: 'Latency', series: latencies, show: timeText, floor: 1000, isLogarithmic: true, hasArea: false }));
}

/** Latency by percentile, with a line for each of `curves`, which have a `label` and `latencies`. Each 9 takes the same width. */
function percentiles(curves) {
  const position = percent => -Math.log10(1 - percent / 100);
  const percents = unique(curves.flatMap(({ latencies }) => latencies.percentiles.map(it => it.percent))).sort((one, other) => one - other);
  const points = percents.map(percent => ({
    at: position(percent),
    percent,
    ...curves.map(({ latencies }) => latencies.percentiles.find(it => it.percent === percent)?.us),
  }));
  const end = Math.max(position(99.9), points.at(-1)?.at ?? 0);
  const ticks = [50, 90, 99, 99.9, 99.99].map(percent => ({ at: position(percent), label: `p${percent}` })).filter(tick => tick.at <= end + 0.01);
  return chart({
    title: 'Latency by percentile', note: 'logarithmic', axis: 'percentile', points, start: 0, end, ticks,
    when: at => `p${points.find(point => point.at === at).percent}`,
    series: curves.map(({ label }, key) => ({ key, label })),
    show: timeText, floor: 1000, isLogarithmic: true, hasArea: false,
  });
}

function requests(run) {
  const rows = Object.entries(run.latency_us).flatMap(([kind, latencies]) => [
    { name: words(kind), latencies },
    ...Object.entries(latencies.by_groups ?? {}).map(([groups, part]) => ({ name: plural(Number(groups), 'group'), latencies: part, isPart: true })),
  ]);
  const time = (title, key) => [title, row => timeText(row.latencies[key]), 'number'];
  return card({ title: 'Requests', note: 'whatever their outcome' }, table([
    ['Kind', row => row.name, 'tight'],
    ['Count', row => count(row.latencies.count), 'number'],
    time('p50', 'p50'), time('p90', 'p90'), time('p99', 'p99'), time('p99.9', 'p999'), time('Maximum', 'max'),
  ], rows, { tone: row => row.isPart && 'part' }));
}

function operations(run) {
  const { outcomes } = run;
  const rows = [
    { outcome: 'committed', count: outcomes.committed },
    { outcome: 'held', cause: 'reserved, but not moved', count: outcomes.held },
    { outcome: 'read', count: outcomes.read },
    { outcome: 'replayed', cause: 'the id had been used', count: outcomes.replayed },
    ...outcomes.failures,
  ].filter(row => row.count > 0);
  return card({ title: 'Operations', note: outcomes.retries > 0 && `${count(outcomes.retries)} resent` }, table([
    ['Outcome', row => words(row.outcome)],
    rows.some(row => row.cause) && ['Cause', row => row.cause],
    ['Count', row => count(row.count), 'number'],
    ['Share', row => `${rounded((100 * row.count) / total(run))} %`, 'number'],
  ], rows));
}

function setup(run) {
  const cost = run.per_operation;
  const perOperation = cost && [
    cost.nodes_cpu_us !== null && `${rounded(cost.nodes_cpu_us)} µs in the nodes`,
    `${rounded(cost.generator_cpu_us)} µs in the load generator`,
    cost.syncs !== null && `${rounded(cost.syncs)} disk syncs`,
    cost.log_bytes !== null && `${rounded(cost.log_bytes)} bytes of logs`,
  ].filter(Boolean).join(', ');
  return conditions(run, [['Per operation', perOperation], ['Seed', run.words.seed]]);
}

const findings = run => run.audit.findings.length > 0 &&
  card({ title: 'Audit', tools: badge(AUDIT_TONES[run.audit.verdict], words(run.audit.verdict)) },
    h('ul.findings', run.audit.findings.map(finding => h('li', sentence(finding)))));

function details(run) {
  if (run.overall_latency_us.count === 0) return [findings(run), setup(run)];
  const kinds = Object.entries(run.latency_us).map(([kind, latencies]) => ({ label: words(kind), latencies }));
  return [mainFigures(run), overTime(run), runs.length === 1 && percentiles(kinds), h('.pair', requests(run), operations(run)), findings(run), setup(run)];
}

function comparison() {
  const option = sweptOption();
  const rows = runs.map(run => ({ label: run.name, rate: throughput(run), p50: overall(run, 'p50'), p99: overall(run, 'p99') }));
  const rates = { title: 'Throughput', note: 'operations per second', series: [{ key: 'rate', label: 'Done', tone: 'info' }] };
  const latencies = { title: 'Latency', series: [{ key: 'p99', label: 'p99', tone: 'violet' }, { key: 'p50', label: 'Median', tone: 'teal' }], show: timeText };
  if (!option) return h('.pair', bars({ ...rates, rows, show: rateText }), bars({ ...latencies, rows }));

  const valueOf = row => Number(row.label.split(' ')[1]);
  const points = rows.toSorted((one, other) => valueOf(one) - valueOf(other)).map((row, at) => ({ ...row, at }));
  const axis = {
    axis: 'sweep', points, start: 0, end: points.length - 1, caption: SWEPT[option], hasDots: true,
    ticks: points.map(point => ({ at: point.at, label: count(valueOf(point)) })), when: at => points[at].label,
  };
  return h('.pair',
    chart({ ...axis, ...rates, title: `Throughput by ${option}`, show: compact, tell: rateText }),
    chart({ ...axis, ...latencies, title: `Latency by ${option}`, floor: 1000, isLogarithmic: true, hasArea: false }));
}

function allRuns() {
  const time = (title, key) => [title, run => overall(run, key) && timeText(overall(run, key)), 'number'];
  return card({ title: 'Runs' }, table([
    ['Run', run => [h('strong', run.name), !sweptOption() && h('p.muted', `${run.load.workload}: ${run.words.load}`)]],
    ['Per second', run => rounded(throughput(run)), 'number'],
    time('p50', 'p50'), time('p99', 'p99'), time('p99.9', 'p999'), time('Maximum', 'max'),
    ['Failed', run => count(failed(run)), 'number'],
    ['Audit', run => badge(AUDIT_TONES[run.audit.verdict], words(run.audit.verdict)), 'tight'],
  ], runs));
}

function several() {
  const picker = choice('Run', runs.map((run, index) => [index, run.name]), chosen, index => (chosen = index));
  return [
    comparison(),
    allRuns(),
    percentiles(runs.map(run => ({ label: run.name, latencies: run.overall_latency_us }))),
    h('.heading.details', h('h2', 'One run in detail'), picker),
    details(runs[chosen]),
  ];
}

function page() {
  const option = sweptOption();
  const shared = describe => (unique(runs.map(describe)).length === 1 ? describe(runs[0]) : undefined);
  const workload = shared(run => run.load.workload);
  const title = workload ? `Load test: ${workload}${option ? `, by ${option}` : ''}` : `${runs.length} runs`;
  const cluster = shared(run => run.words.cluster);
  const lines = [shared(run => run.words.load), cluster && `on ${cluster}`].filter(Boolean);
  return [top(title, lines), verdict(), notices(warnings()), runs.length > 1 ? several() : details(runs[0])];
}

show(page);
