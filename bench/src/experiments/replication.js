// The report of `drachma bench replication`: throughput and latency with and without batching and pipelining.

import { bars } from './chart.js';
import { h } from './dom.js';
import { plural, rounded, unique } from './format.js';
import { data, sentence, show, timeText } from './offline.js';
import { conditions, endedEarly, notices, rateText, top } from './parts.js';
import { banner, card, table } from './ui.js';

const { rows, first } = data;
const networks = unique(rows.map(row => row.network));

function verdict() {
  if (data.failure) return endedEarly(data.failure);
  const [local, remote] = rows.filter(row => row.mode === 'both');
  const headline = `Together they raise throughput ${rounded(local.gain)} times on loopback, and ${rounded(remote.gain)} times with a ${remote.network}`;
  const basis = local.runs === 1 ? 'Each figure is from one run.' : `Each figure is the median of ${local.runs} runs.`;
  return banner('good', headline, `${basis} The audit was clean after each.`);
}

function throughput(network) {
  const own = rows.filter(row => row.network === network).map(row => ({ label: sentence(row.mode), rate: row.rate }));
  return bars({ title: sentence(network), note: 'transfers per second', rows: own, series: [{ key: 'rate', label: 'Throughput', tone: 'info' }], show: rateText });
}

const results = () => card({ title: 'Results', note: plural(rows.length, 'configuration') }, table([
  ['Network', row => sentence(row.network)],
  ['Mode', row => h('strong', sentence(row.mode))],
  ['Per second', row => rounded(row.rate), 'number'],
  ['Gain', row => `${rounded(row.gain)} ×`, 'number'],
  ['p50', row => timeText(row.p50), 'number'],
  ['p99', row => timeText(row.p99), 'number'],
  ['Transfers per log entry', row => rounded(row.batch_size), 'number'],
], rows));

show(() => [
  top('Batching and pipelined accepts', [`Single transfers: ${first.words.load}`, `on ${first.words.cluster}`]),
  verdict(),
  notices(data.warnings),
  h('.pair', networks.map(throughput)),
  results(),
  conditions(first),
]);
