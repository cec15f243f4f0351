// The fault report: the verdict, the main figures, the course of the run, the checks, and the list of faults.

import { chart, roundTicks } from './chart.js';
import { h, redraw } from './dom.js';
import { compact, count, plural, rounded, sum, words } from './format.js';
import { lanes } from './lanes.js';
import { data, secondsText, sentence, show, timeFigure, timeText } from './offline.js';
import { badge, banner, card, facts, figures, icon, prose, table } from './ui.js';

const TONES = { pass: 'good', undecided: 'warn', fail: 'bad' };
const VERDICTS = { pass: 'Passed', undecided: 'Undecided', fail: 'Failed' };
const TLS = { off: 'no TLS', both: 'optional TLS', required: 'TLS' };
/** More dashed lines than this would hide the charts. */
const MAX_MOMENTS = 30;
/** The number of events that are listed until all are asked for. */
const FIRST_EVENTS = 25;

const { cluster, points } = data;
const faults = data.events.filter(event => event.fault);
/** The length of the time axis, which is in seconds. */
const end = Math.max(data.length_ms, 1) / 1000;
let showsAllEvents = false;

const traceAt = micros => data.trace && `${data.trace}#t=${micros}`;
const endOf = fault => Math.min(end, (fault.at_ms + (fault.for_ms ?? Infinity)) / 1000);

/** Shades the times in which any fault was in force, and marks the faults that stop a node or are over at once. */
function bands() {
  const outages = data.states.filter(span => span.state !== 'leader').map(span => ({ from: span.from_us / 1e6, to: span.to_us / 1e6 }));
  const lasting = faults.filter(fault => fault.lasting).map(fault => ({ from: fault.at_us / 1e6, to: endOf(fault) }));
  const merged = (spans, tone) => {
    const result = [];
    for (const { from, to } of spans.toSorted((one, other) => one.from - other.from)) {
      const last = result.at(-1);
      if (last && from <= last.to) last.to = Math.max(last.to, to);
      else result.push({ from, to, tone });
    }
    return result;
  };
  const moments = faults.filter(fault => !fault.lasting).map(fault => ({ from: fault.at_us / 1e6, tone: 'bad' }));
  return [...merged(lasting, 'warn'), ...merged(outages, 'bad'), ...(moments.length > MAX_MOMENTS ? [] : moments)];
}

const timeAxis = { points, start: 0, end, ticks: roundTicks(end, secondsText), when: secondsText, bands: bands() };

function top() {
  const where = data.simulated ? 'Simulated' : `Real processes, ${TLS[cluster.tls]}`;
  const tags = [where, `${plural(cluster.nodes.length, 'node')} in ${plural(cluster.groups.length, 'group')}`, `Workload ${data.workload}`, secondsText(end)];
  return h('.heading',
    h('div',
      h('p.trail', 'Fault report'),
      h('.title', h('h1', data.script.split('/').at(-1)), tags.map(text => h('span.tag', text)))),
    data.trace && h('a.button.primary', { href: data.trace }, 'Open the trace', icon('arrow')));
}

function verdict() {
  const problems = data.verdicts.filter(check => check.verdict === data.verdict);
  const word = data.interrupted && data.verdict !== 'fail' ? 'Interrupted' : VERDICTS[data.verdict];
  const detail = data.verdict === 'pass'
    ? `All ${data.verdicts.length} checks passed after ${plural(faults.length, 'fault')}.`
    : prose(`${sentence(problems[0].what)}.${problems.length > 1 ? ` See the checks for ${problems.length - 1} more.` : ''}`);
  return banner(TONES[data.verdict], `${word}: ${data.proves}`, detail);
}

const buildWarning = () => h('.notice.warn', icon('warn'),
  h('p', h('strong', 'Unoptimised build. '), 'The checks are valid, but rates and latencies say nothing about a release build.'));

function mainFigures() {
  return figures([
    { label: 'Committed', value: count(data.committed), note: `of ${plural(data.operations, 'operation')}` },
    { label: 'Unknown outcome', value: count(data.unknown), note: data.unknown > 0 ? 'no final response' : 'all got a response', tone: data.unknown > 0 && 'warn' },
    { label: 'Latency, p99', ...timeFigure(data.latency_us?.p99), note: data.latency_us && `median ${timeText(data.latency_us.p50)}` },
    { label: 'Slowest operation', ...timeFigure(data.latency_us?.max), note: 'answered or not' },
    { label: 'Longest pause', ...timeFigure(data.longest_gap_ms * 1000), note: `without any response, at ${secondsText(data.longest_gap_at_ms / 1000)}` },
  ]);
}

function course() {
  const mean = key => `${compact(sum(points, point => point[key]) / points.length)}/s`;
  const rates = [{ key: 'answered', label: 'Answered', tone: 'info', summary: mean('answered') }];
  if (points.some(point => point.unanswered > 0)) rates.push({ key: 'unanswered', label: 'Given up', tone: 'bad', summary: mean('unanswered') });
  const latencies = [['max', 'Maximum', 'violet'], ['p50', 'Median', 'teal']]
    .map(([key, label, tone]) => ({ key, label, tone, summary: data.latency_us && timeText(data.latency_us[key]) }));
  const marks = faults.map(fault => ({
    nodes: fault.nodes, text: sentence(fault.what), href: traceAt(fault.at_us), from: fault.at_us / 1e6, to: fault.lasting ? endOf(fault) : undefined,
  }));
  const states = data.states.map(span => ({ ...span, from: span.from_us / 1e6, to: span.to_us / 1e6, href: traceAt(span.from_us) }));
  return h('.course',
    lanes({ timeAxis, nodes: cluster.nodes, faults: marks, states }),
    chart({ ...timeAxis, title: 'Throughput', note: 'operations per second', series: rates, show: compact, tell: rate => `${compact(rate)}/s`, idle: 'No responses' }),
    chart({
      ...timeAxis, title: 'Latency', note: 'by start of the operation, logarithmic', series: latencies, show: timeText, floor: 1000,
      isLogarithmic: true, hasArea: false, caption: data.simulated ? 'Simulated time' : 'Time since the start of the load',
    }));
}

const checks = () => card({ title: 'Checks' }, table([
  ['Result', check => badge(TONES[check.verdict], VERDICTS[check.verdict]), 'tight'],
  ['Check', check => h('strong', check.checker === 'http' ? 'HTTP' : words(check.checker)), 'tight'],
  ['Finding', check => prose(sentence(check.what)), 'wide'],
], data.verdicts, { tone: check => check.verdict === 'fail' && 'failing', kind: 'findings' }));

function events() {
  const shown = showsAllEvents ? data.events : data.events.slice(0, FIRST_EVENTS);
  const duration = event => (event.for_ms ? timeText(event.for_ms * 1000) : event.fault && event.for_ms === null ? 'open-ended' : undefined);
  const showAll = () => {
    showsAllEvents = true;
    redraw();
  };
  return card({ title: 'Faults', note: faults.length < data.events.length && 'and their consequences' },
    shown.length === 0 ? h('p.nothing', 'No fault was injected.') : table([
      ['Time', event => `${(event.at_ms / 1000).toFixed(2)} s`, 'number'],
      ['Duration', duration, 'number'],
      ['Event', event => h('span', { class: !event.fault && 'muted' }, sentence(event.what)), 'wide'],
      data.trace && ['Trace', event => h('a', { href: traceAt(event.at_us) }, 'Open at this moment'), 'tight'],
    ], shown, { kind: 'findings' }),
    shown.length < data.events.length && h('footer', h('button.link', { type: 'button', onclick: showAll }, `Show all ${count(data.events.length)}`)));
}

function operations() {
  const failure = ({ outcome, cause, count: number }) => [outcome === 'unknown' ? 'Unknown outcome' : words(outcome), number, cause];
  const rows = [['Committed', data.committed], ['Read', data.read], ...data.failures.map(failure)].filter(([, number]) => number > 0);
  return card({ title: 'Operations' }, rows.length === 0 ? h('p.nothing', 'No operation was sent.') : table([
    ['Result', ([result]) => result],
    ['Cause', ([, , cause]) => cause],
    ['Count', ([, number]) => count(number), 'number'],
    ['Share', ([, number]) => `${rounded((100 * number) / data.operations)} %`, 'number'],
  ], rows));
}

const setup = () => card({ title: 'Setup' }, facts([
  ['Repeat with', prose(`\`${data.again}\``)],
  ['Groups', cluster.groups.map(group => h('div', h('strong', group.id), ` on ${group.nodes.join(', ')}`))],
  ['Load', `${plural(data.clients, 'client')}, up to ${count(data.rate_limit)} operations per second in total. Each waits for its response, so a pause delays few operations.`],
  ['Version', `Drachma ${data.version}`],
]));

addEventListener('resize', redraw);
show(() => [top(), verdict(), cluster.debug_build && buildWarning(), mainFigures(), course(), checks(), events(), h('.pair', operations(), setup())]);
