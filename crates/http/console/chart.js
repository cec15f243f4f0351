// Draws time series. All charts share one cursor, which follows the pointer or the arrow keys.

import { h, redraw, svg } from './dom.js';
import { duration } from './format.js';
import { card, none } from './ui.js';

const STEPS = 4;

/** The time of the point under the cursor. */
let cursor;

function point(at) {
  if (cursor === at) return;
  cursor = at;
  redraw();
}

/** The smallest round step of the axis with which `highest` fits. */
function stepFor(highest) {
  const power = 10 ** Math.floor(Math.log10(highest / STEPS));
  return power * [1, 1.5, 2, 2.5, 5, 10].find(factor => factor * power * STEPS >= highest);
}

/**
 * A card with a chart of the last `seconds`. `points` are sorted by `at`, in milliseconds. Each of `series` is `{ key, label, tone }`;
 * a line has a gap where a point lacks its key. `show` formats a value, and the axis reaches at least `floor`.
 */
export function chart({ title, note, points, seconds, series, show, floor, idle }) {
  const end = points.at(-1)?.at ?? 0;
  points = points.filter(it => it.at >= end - seconds * 1000);
  const highest = Math.max(0, ...points.flatMap(it => series.map(({ key }) => it[key] ?? 0)));
  const step = stepFor(Math.max(highest * 1.05, floor));
  const x = it => (100 - (end - it.at) / seconds / 10).toFixed(2);
  const y = value => (100 - (100 * value) / (step * STEPS)).toFixed(2);

  const lines = series.map(({ key, tone }, index) => {
    const runs = [[]];
    for (const it of points) it[key] === undefined ? runs.push([]) : runs.at(-1).push(it);
    const outlines = runs.filter(run => run.length).map(run => [run, `M${run.map(it => `${x(it)} ${y(it[key])}`).join('L')}`]);
    return svg('g', { class: tone },
      index === 0 && svg('path.area', { d: outlines.map(([run, line]) => `${line}V100H${x(run[0])}Z`).join('') }),
      svg('path.line', { d: outlines.map(([, line]) => `${line}h0`).join('') }));
  });

  const pointed = points.find(it => it.at === cursor);
  const current = pointed ?? points.at(-1);
  const index = points.indexOf(current);
  const clock = current && `${new Date(current.at).toISOString().slice(11, 19)} UTC`;
  const told = key => (current?.[key] === undefined ? undefined : show(current[key]));
  const onpointermove = ({ currentTarget, clientX }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    const distance = it => Math.abs(x(it) - (100 * (clientX - left)) / width);
    point(points.reduce((best, it) => (distance(it) < distance(best) ? it : best), current)?.at);
  };
  const onkeydown = event => {
    const target = { ArrowLeft: index - 1, ArrowDown: index - 1, ArrowRight: index + 1, ArrowUp: index + 1, Home: 0, End: points.length - 1 }[event.key];
    if (!points[target]) return;
    event.preventDefault();
    point(points[target].at);
  };
  const slider = {
    role: 'slider', tabindex: 0, 'aria-label': `${title}: time`, 'aria-valuemin': end - seconds * 1000, 'aria-valuemax': end,
    'aria-valuenow': current?.at ?? 0, 'aria-valuetext': `${clock}: ${series.map(it => `${it.label} ${told(it.key) ?? 'none'}`).join(', ')}`,
    onpointermove, onkeydown, onpointerleave: () => point(), onfocus: () => point(current?.at), onblur: () => point(),
  };

  const ticks = Array.from({ length: STEPS + 1 }, (_, at) => at);
  const legend = series.map(({ key, label, tone }) => h('span.series', { class: tone }, label, h('strong', told(key) ?? none())));
  return card({ title, note, tools: legend, kind: 'chart' },
    h('.frame',
      h('.values', { 'aria-hidden': 'true' }, ticks.map(at => h('span', at < STEPS ? show((STEPS - at) * step) : '0'))),
      h('.plot', slider,
        svg('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
          svg('path.rules', { d: ticks.map(at => `M0 ${(100 * at) / STEPS}H100`).join('') }), lines.reverse()),
        highest === 0 && h('span.idle', idle),
        pointed && h('.cursor', { vars: { x: x(pointed) } }, h('span', clock),
          series.map(({ key, tone }) => pointed[key] !== undefined && h('i', { class: tone, vars: { y: y(pointed[key]) } })))),
      h('.times', { 'aria-hidden': 'true' }, [1, 0.5].map(share => h('span', `${duration(seconds * share * 1000)} ago`)), h('span', 'now'))));
}
