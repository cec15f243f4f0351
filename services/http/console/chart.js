// Draws line and bar charts. Charts with the same x axis share one cursor, which follows the pointer or the arrow keys.

import { h, redraw, svg } from './dom.js';
import { card, none, spoken } from './ui.js';

const STEPS = 4;

/** The most labels that fit below a chart on a phone. */
const NARROW_TICKS = 6;

/** The tones of series that name none. */
export const TONES = ['info', 'warn', 'teal', 'violet', 'pink', 'olive', 'brown', 'plain'];

/** The name of the x axis that has the cursor, and the position on it. */
let cursor = {};

function point(axis, at) {
  if (cursor.axis === axis && cursor.at === at) return;
  cursor = { axis, at };
  redraw();
}

const isPresent = value => value !== undefined && value !== null;

const withTones = series => series.map((it, index) => ({ ...it, tone: it.tone ?? TONES[index % TONES.length] }));

/** A y axis with round `marks` that has zero and all values. `share` is a value's height, from 0 to 1. */
function linearScale(values, floor) {
  const lowest = values.reduce((one, other) => Math.min(one, other), 0) * 1.05;
  const highest = values.reduce((one, other) => Math.max(one, other * 1.05), lowest < 0 ? 0 : floor);
  const power = 10 ** Math.floor(Math.log10((highest - lowest) / STEPS));
  const stepsBelow = step => Math.ceil(-lowest / step);
  const step = [1, 1.5, 2, 2.5, 5, 10, 15, 20].map(factor => factor * power).find(it => (STEPS - stepsBelow(it)) * it >= highest);
  const below = stepsBelow(step);
  return { marks: Array.from({ length: STEPS + 1 }, (_, at) => (at - below) * step), share: value => (value / step + below) / STEPS };
}

/** The same with powers of ten, and with their doubles and halves if there are few. Zero lies at the bottom. */
function logarithmicScale(values, floor) {
  const positive = values.filter(value => value > 0);
  const highest = positive.reduce((one, other) => Math.max(one, other), floor);
  const lowest = positive.reduce((one, other) => Math.min(one, other), highest / 2);
  const factors = highest / lowest > 30 ? [1] : [1, 2, 5];
  const round = [];
  for (let power = Math.floor(Math.log10(lowest)) - 1; power <= Math.log10(highest) + 1; power++) {
    round.push(...factors.map(factor => factor * 10 ** power));
  }
  const marks = round.slice(round.findLastIndex(it => it <= lowest), round.findIndex(it => it >= highest) + 1);
  return { marks, share: value => Math.log(Math.max(value / marks[0], 1)) / Math.log(marks.at(-1) / marks[0]) };
}

/** At most 11 ticks at round positions from 0 to `end`. `label` formats a position. */
export function roundTicks(end, label) {
  const power = 10 ** Math.floor(Math.log10(end / 10));
  const step = [1, 2, 5, 10].map(factor => factor * power).find(it => end / it < 11);
  return Array.from({ length: Math.floor(end / step) + 1 }, (_, index) => ({ at: index * step, label: label(index * step) }));
}

/**
 * The parts of an x axis, for `chart` and for other drawings that share its cursor; see there for the options. `x` is a position in
 * percent, `pointed` the point under the cursor, and `handlers` the attributes of the element that moves the cursor.
 */
export function xAxis({ axis = 'time', points, start, end, ticks, when, bands = [] }) {
  const x = at => (end > start ? (100 * (at - start)) / (end - start) : 50).toFixed(2);
  const pointed = cursor.axis === axis ? points.find(it => it.at === cursor.at) : undefined;
  const current = pointed ?? points.at(-1);
  const index = points.indexOf(current);
  const onpointermove = ({ currentTarget, clientX }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    const distance = it => Math.abs(x(it.at) - (100 * (clientX - left)) / width);
    point(axis, points.reduce((best, it) => (distance(it) < distance(best) ? it : best), current)?.at);
  };
  const onkeydown = event => {
    const target = { ArrowLeft: index - 1, ArrowDown: index - 1, ArrowRight: index + 1, ArrowUp: index + 1, Home: 0, End: points.length - 1 }[event.key];
    if (!points[target]) return;
    event.preventDefault();
    point(axis, points[target].at);
  };
  const tick = ({ at, label }, number) => {
    const isMinor = number % Math.ceil(ticks.length / NARROW_TICKS) > 0;
    return h('span', { class: [x(at) < 1 && 'first', x(at) > 99 && 'last', isMinor && 'minor'], vars: { x: x(at) } }, label);
  };
  const band = ({ from, to, tone = 'bad' }) => (isPresent(to)
    ? svg('path.band', { class: tone, d: `M${x(from)} 0H${x(to)}V100H${x(from)}Z` })
    : svg('path.moment', { class: tone, d: `M${x(from)} 0V100` }));
  return {
    x, pointed, current,
    handlers: { onpointermove, onkeydown, onpointerleave: () => point(), onfocus: () => point(axis, current?.at), onblur: () => point() },
    shading: bands.map(band),
    labels: h('.ticks', { 'aria-hidden': 'true' }, ticks.map(tick)),
    cursor: (...marks) => pointed && h('.cursor', { vars: { x: x(pointed.at) } }, h('span', when(pointed.at)), marks),
  };
}

/**
 * A card with a line chart.
 *
 * The data:
 * - `points` are sorted by `at`, their position on the x axis, which is linear from `start` to `end`. For percentiles or the values of
 *   a sweep, use any evenly spaced positions, such as the index, and name them with `ticks` and `when`.
 * - `series` are `{ key, label, tone, summary }`. A line has a gap where a point's key is missing or null. The tone defaults to one of
 *   `TONES`. The legend shows the value under the cursor; without a cursor the `summary`, or with `showsLast` the last value.
 *
 * The x axis:
 * - `ticks` are `{ at, label }`; see `roundTicks`. `when` labels the position of the cursor, and `caption` the axis.
 * - `axis` is a name. Charts with the same name share the cursor.
 * - `bands` are `{ from, to, tone }`, shaded behind the lines. One without `to` is a dashed line.
 *
 * The y axis:
 * - `show` formats a number, with its unit, and `tell` a point's value.
 * - It reaches at least `floor`, which is above zero. It may be `isLogarithmic`.
 *
 * The lines: with `isStepped`, a value lasts until the next point. `hasDots` marks each point. `hasArea: false` leaves the first series
 * unfilled. The text `idle` appears if all values are zero.
 */
export function chart(options) {
  const { title, note, caption, points, start, end, when, show, tell = show, floor = 1, idle } = options;
  const { isLogarithmic, isStepped, hasDots, hasArea = true, showsLast } = options;
  const series = withTones(options.series);
  const values = points.flatMap(it => series.map(({ key }) => Number(it[key] ?? 0)));
  const { marks, share } = (isLogarithmic ? logarithmicScale : linearScale)(values, floor);
  const y = value => (100 - 100 * share(value)).toFixed(2);
  const { x, pointed, current, handlers, shading, labels, cursor: drawCursor } = xAxis(options);

  const lines = series.map(({ key, tone }, index) => {
    const runs = [[]];
    for (const it of points) isPresent(it[key]) ? runs.at(-1).push(it) : runs.push([]);
    const lineTo = (it, at) => (at && isStepped ? `H${x(it.at)}V${y(it[key])}` : `${at ? 'L' : 'M'}${x(it.at)} ${y(it[key])}`);
    const outlines = runs.filter(run => run.length).map(run => [run, run.map(lineTo).join('')]);
    return svg('g', { class: tone },
      hasArea && index === 0 && svg('path.area', { d: outlines.map(([run, line]) => `${line}V${y(0)}H${x(run[0].at)}Z`).join('') }),
      svg('path.line', { d: outlines.map(([, line]) => `${line}h0`).join('') }),
      hasDots && svg('path.dots', { d: runs.flat().map(it => `${lineTo(it, 0)}h0`).join('') }));
  });

  const told = key => (isPresent(current?.[key]) ? tell(current[key]) : undefined);
  const slider = {
    role: 'slider', tabindex: 0, 'aria-label': `${title}: ${caption ?? 'time'}`, 'aria-valuemin': start, 'aria-valuemax': end,
    'aria-valuenow': current?.at ?? 0,
    'aria-valuetext': current && `${when(current.at)}: ${series.map(it => `${it.label} ${told(it.key) ?? 'none'}`).join(', ')}`,
    ...handlers,
  };
  const legend = series.map(({ key, label, tone, summary }) =>
    h('span.series', { class: tone }, label, h('strong', pointed || showsLast ? told(key) ?? none() : summary)));
  return card({ title, note, tools: legend, kind: 'chart' },
    h('.frame',
      h('.values', { 'aria-hidden': 'true' }, marks.map(mark => h('span', { vars: { y: y(mark) } }, mark === 0 ? '0' : show(mark)))),
      h('.plot', slider,
        svg('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
          shading, svg('path.rules', { d: marks.map(mark => `M0 ${y(mark)}H100`).join('') }), lines.reverse()),
        idle && values.every(value => value === 0) && h('span.idle', idle),
        drawCursor(series.map(({ key, tone }) => isPresent(pointed?.[key]) && h('i', { class: tone, vars: { y: y(pointed[key]) } })))),
      labels,
      caption && h('.caption', caption)));
}

/**
 * A card with horizontal bars: a group for each of `rows`, which have a `label`, with a bar for each of `series`, as in `chart`.
 * `show` formats the value at a bar's end, with its unit. A single series has no legend.
 */
export function bars({ title, note, rows, series, show }) {
  series = withTones(series);
  const highest = Math.max(...rows.flatMap(row => series.map(({ key }) => row[key] ?? 0))) || 1;
  const bar = (row, { key, label, tone }) => isPresent(row[key]) &&
    h('.bar', { class: tone, title: label, vars: { share: (row[key] / highest).toFixed(4) } }, spoken(`${label}: `), h('strong', show(row[key])));
  const legend = series.length > 1 && series.map(({ label, tone }) => h('span.series', { class: tone }, label));
  return card({ title, note, tools: legend, kind: 'chart' },
    h('dl.bars', rows.map(row => [h('dt', row.label), h('dd', series.map(it => bar(row, it)))])));
}
