// Draws a lane for each node: when it led a group, was down or was paused, and the faults that hit it.

import { xAxis } from './chart.js';
import { h, svg } from './dom.js';
import { card } from './ui.js';

/** Estimates in pixels: the width of a letter, what the page needs beside the lanes, and the widest lanes. */
const LETTER_WIDTH = 5.9;
const MARGINS = 110;
const MAX_WIDTH = 1100;
/** The most rows of faults in a lane. Beyond, labels are cut short. */
const MAX_ROWS = 3;

const STATES = {
  leader: { tone: 'info', label: 'Leader' },
  down: { tone: 'bad', label: 'Down' },
  paused: { tone: 'violet', label: 'Paused' },
};

/** Spreads items with a `left` and a `right` over at most `limit` rows, so that as few as possible overlap. */
function rowsOf(items, limit) {
  const rows = [];
  for (const item of items) {
    const free = rows.find(row => row.at(-1).right <= item.left);
    if (free) free.push(item);
    else if (rows.length < limit) rows.push([item]);
    else rows.reduce((best, row) => (row.at(-1).left < best.at(-1).left ? row : best)).push(item);
  }
  return rows;
}

/**
 * A card with the lanes. `faults` are `{ nodes, text, href, from, to }`, without `to` if they do not last, and `states` are
 * `{ node, state, group, href, from, to }`. Both are sorted by `from`, which is a position on `timeAxis`.
 */
export function lanes({ timeAxis, nodes, faults, states }) {
  const axis = xAxis(timeAxis);
  const x = at => Math.min(100, Number(axis.x(at)));
  const pixels = Math.min(innerWidth - MARGINS, MAX_WIDTH);
  const widthOf = text => (100 * (text.length + 2) * LETTER_WIDTH) / pixels;
  const period = ({ from, to }) => (to === undefined ? `at ${timeAxis.when(from)}` : `from ${timeAxis.when(from)} to ${timeAxis.when(to)}`);

  const drawState = span => {
    const { tone, label } = STATES[span.state];
    const texts = span.group ? [`Leads ${span.group}`, span.group] : [label];
    const width = span.right - span.left;
    const title = `${span.node} ${span.group ? `leads ${span.group}` : `is ${span.state}`} ${period(span)}`;
    return h(span.href ? 'a.span' : 'span.span', { class: [tone, span.state], href: span.href, title, 'aria-label': title, vars: { x: span.left, width } },
      texts.find(text => widthOf(text) <= width));
  };
  const drawFault = (fault, index, row) => {
    const room = (row[index + 1]?.left ?? 100) - fault.left;
    const title = `${fault.text}, ${period(fault)}`;
    return h(fault.href ? 'a.fault' : 'span.fault', { class: fault.to === undefined ? 'bad' : 'warn', href: fault.href, title, 'aria-label': title },
      room >= Math.min(widthOf(fault.text), widthOf('Kill n1')) && h('span', { vars: { x: fault.left, width: room } }, fault.text),
      h('i', { vars: { x: x(fault.from), width: x(fault.to ?? fault.from) - x(fault.from) } }));
  };
  const placeFault = fault => {
    // A label near the end moves to the left, so that it stays whole.
    const left = Math.max(0, Math.min(x(fault.from), 100 - widthOf(fault.text)));
    return { ...fault, left, right: Math.max(x(fault.to ?? fault.from), left + widthOf(fault.text)) };
  };
  const lane = (name, ownFaults, ownStates) => h('.lane', { role: 'group', 'aria-label': name },
    h('strong', name),
    rowsOf(ownFaults.map(placeFault), MAX_ROWS).map(row => h('.faults', row.map(drawFault))),
    rowsOf(ownStates.map(span => ({ ...span, left: x(span.from), right: x(span.to) })), Infinity).map(row => h('.spans', row.map(drawState))));

  const general = faults.filter(fault => fault.nodes.length === 0);
  const legend = [
    ...Object.entries(STATES).filter(([state]) => states.some(span => span.state === state)).map(([state, { tone, label }]) => h('span.swatch', { class: [tone, state] }, label)),
    faults.some(fault => fault.to !== undefined) && h('span.series.warn', 'Lasting fault'),
  ];
  const { onpointermove, onpointerleave } = axis.handlers;
  return card({ title: 'Nodes', note: 'leaders and faults', tools: legend, kind: 'chart' },
    h('.frame.timeline',
      h('.plot', { onpointermove, onpointerleave },
        svg('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, axis.shading),
        general.length > 0 && lane('Cluster', general, []),
        nodes.map(node => lane(node, faults.filter(fault => fault.nodes.includes(node)), states.filter(span => span.node === node))),
        axis.cursor()),
      axis.labels));
}
