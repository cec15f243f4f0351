// Draws time series. All charts share one cursor, which follows the pointer or the arrow keys.

import { h, redraw, svg } from './dom.js';
import { card, none } from './ui.js';

const STEPS = 4;

/** The time of the point under the cursor. */
let cursor;

function point(at) {
  if (cursor === at) return;
  cursor = at;
  redraw();
}

/** The smallest round step of an axis that has zero, `lowest` and `highest`; and the number of steps below zero. */
function axisFor(lowest, highest) {
  const power = 10 ** Math.floor(Math.log10((highest - lowest) / STEPS));
  const below = step => Math.ceil(-lowest / step);
  const step = [1, 1.5, 2, 2.5, 5, 10, 15, 20].map(factor => factor * power).find(it => (STEPS - below(it)) * it >= highest);
  return [step, below(step)];
}

/**
 * A card with a chart from `start` to `end`. `points` are sorted by `at`; all three are in milliseconds. Each of `series` is
 * `{ key, label, tone }`; a line has a gap where a point lacks its key. With `isStepped`, a value lasts until the next point.
 * `show` formats a number, and `tell` a point's value. The axis reaches at least `floor`. `times` label the start, the middle and the
 * end, and `when` a point. `idle` appears if all values are zero.
 */
export function chart({ title, note, points, start, end, series, isStepped, show, tell = show, floor, times, when, idle }) {
  const values = points.flatMap(it => series.map(({ key }) => Number(it[key] ?? 0)));
  const [lowest, highest] = [Math.min(0, ...values), Math.max(0, ...values)];
  const [step, below] = axisFor(lowest * 1.05, Math.max(highest * 1.05, lowest < 0 ? 0 : floor));
  const x = it => ((100 * (it.at - start)) / (end - start)).toFixed(2);
  const y = value => (100 - (100 * (value / step + below)) / STEPS).toFixed(2);

  const lines = series.map(({ key, tone }, index) => {
    const runs = [[]];
    for (const it of points) it[key] === undefined ? runs.push([]) : runs.at(-1).push(it);
    const lineTo = (it, at) => (at && isStepped ? `H${x(it)}V${y(it[key])}` : `${at ? 'L' : 'M'}${x(it)} ${y(it[key])}`);
    const outlines = runs.filter(run => run.length).map(run => [run, run.map(lineTo).join('')]);
    return svg('g', { class: tone },
      index === 0 && svg('path.area', { d: outlines.map(([run, line]) => `${line}V${y(0)}H${x(run[0])}Z`).join('') }),
      svg('path.line', { d: outlines.map(([, line]) => `${line}h0`).join('') }));
  });

  const pointed = points.find(it => it.at === cursor);
  const current = pointed ?? points.at(-1);
  const index = points.indexOf(current);
  const clock = current && when(current.at);
  const told = key => (current?.[key] === undefined ? undefined : tell(current[key]));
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
    role: 'slider', tabindex: 0, 'aria-label': `${title}: time`, 'aria-valuemin': start, 'aria-valuemax': end,
    'aria-valuenow': current?.at ?? 0, 'aria-valuetext': `${clock}: ${series.map(it => `${it.label} ${told(it.key) ?? 'none'}`).join(', ')}`,
    onpointermove, onkeydown, onpointerleave: () => point(), onfocus: () => point(current?.at), onblur: () => point(),
  };

  const ticks = Array.from({ length: STEPS + 1 }, (_, at) => at);
  const legend = series.map(({ key, label, tone }) => h('span.series', { class: tone }, label, h('strong', told(key) ?? none())));
  return card({ title, note, tools: legend, kind: 'chart' },
    h('.frame',
      h('.values', { 'aria-hidden': 'true' }, ticks.map(at => h('span', at + below === STEPS ? '0' : show((STEPS - below - at) * step)))),
      h('.plot', slider,
        svg('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
          svg('path.rules', { d: ticks.map(at => `M0 ${(100 * at) / STEPS}H100`).join('') }), lines.reverse()),
        highest === lowest && h('span.idle', idle),
        pointed && h('.cursor', { vars: { x: x(pointed) } }, h('span', clock),
          series.map(({ key, tone }) => pointed[key] !== undefined && h('i', { class: tone, vars: { y: y(pointed[key]) } })))),
      h('.times', { 'aria-hidden': 'true' }, times.map(text => h('span', text)))));
}
