// The parts that the console and the reports share: icons, cards and tables. A tone is `good`, `info`, `warn`, `bad` or `plain`.

import { h, redraw, svg } from './dom.js';
import * as format from './format.js';

const RING = 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18Z';
const ICONS = {
  good: `${RING}M8 12.3l2.8 2.7L16 9.5`,
  info: 'M4 8h15m-4-4 4 4-4 4M20 16H5m4-4-4 4 4 4',
  warn: 'M12 4 2.5 20h19ZM12 10v4.5m0 2.7v.1',
  bad: 'M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3ZM9 9l6 6m0-6-6 6',
  plain: `${RING}M9.5 9.5a2.5 2.5 0 1 1 3.7 2.2c-.8.5-1.2 1-1.2 1.8m0 3v.1`,
  overview: 'M3 12h4l3-8 4 16 3-8h4',
  shards: 'M4 4h6.5v6.5H4Zm9.5 0H20v6.5h-6.5ZM4 13.5h6.5V20H4Zm9.5 0H20V20h-6.5Z',
  clock: `${RING}M12 7.5V12l3 2`,
  ledger: 'M5 18.5v-13A2.5 2.5 0 0 1 7.5 3H19v13H7.5a2.5 2.5 0 0 0 0 5H19v-5M9 8h6',
  account: 'M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8ZM4.5 20.5a7.5 5.5 0 0 1 15 0',
  search: 'M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14Zm5 12 4.5 4.5',
  theme: 'M20 14.5A8.5 8.5 0 0 1 9.5 4 8.5 8.5 0 1 0 20 14.5Z',
  leave: 'M10 4H5v16h5m5-12 4 4-4 4m4-4H9.5',
  refresh: 'M20 12a8 8 0 1 1-2.6-5.9L20 8.5M20 4v4.5h-4.5',
  download: 'M12 4v11m-4.5-4.5L12 15l4.5-4.5M5 20h14',
  copy: 'M9 9h11v11H9ZM5 15H4V4h11v1',
  arrow: 'M5 12h14m-5-5 5 5-5 5',
  payment: 'M3 6h18v12H3Zm0 4.5h18M6.5 14.5h3',
  key: 'M8 11.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9Zm3.2 1.3L20 4m-3.2 3.2 3 3M14 10l2 2',
  filter: 'M4 7h16M7 12h10m-7 5h4',
  back: 'm14.5 6-6 6 6 6',
  forward: 'm9.5 6 6 6-6 6',
};

export const icon = name => svg('svg.icon', { viewBox: '0 0 24 24', 'aria-hidden': 'true' }, svg('path', { d: ICONS[name] }));

/** Text for screen readers only. */
export const spoken = text => h('span.spoken', text);

export const badge = (tone, text) => h('span.badge', { class: tone }, text);

export const none = () => h('span.muted', '–');

export const button = (name, label, onclick, attributes = {}) =>
  h('button.button', { type: 'button', onclick, ...attributes }, name && icon(name), label);

export const iconButton = (name, label, onclick) =>
  h('button.icon-button', { type: 'button', onclick, 'aria-label': label, title: label }, icon(name));

/** Switches between light and dark, and passes the root's new `data-theme` to `remember`. */
export const themeButton = (remember = () => {}) => iconButton('theme', 'Switch between light and dark', () => {
  const { dataset } = document.documentElement;
  const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  const wanted = (dataset.theme || system) === 'dark' ? 'light' : 'dark';
  // Choosing the system's theme means following it again.
  dataset.theme = wanted === system ? '' : wanted;
  remember(dataset.theme);
});

/** Buttons of which one is pressed. `options` has pairs of value and label. */
export function choice(label, options, chosen, choose) {
  const option = ([value, text]) =>
    h('button', { type: 'button', 'aria-pressed': String(value === chosen), onclick: () => (choose(value), redraw()) }, text);
  return h('.choice', { role: 'group', 'aria-label': label }, options.map(option));
}

export const time = text => h('time', { datetime: text, title: text }, format.date(text));

/** A ledger whose name is unknown has its number instead, and amounts in its smallest unit. */
export const money = (text, ledger) =>
  h('span.money', format.amount(text), ledger && [' ', h('span.unit', /^\d+$/.test(ledger) ? `units of ledger ${ledger}` : ledger)]);

/** A change of a balance, with its sign. */
export const signed = (text, ledger) =>
  (text.startsWith('-') || format.isZero(text) ? money(text, ledger) : h('span.credit', '+', money(text, ledger)));

/** Two things with an arrow between them. */
export const fromTo = (from, to) => h('span.from-to', from, icon('arrow'), spoken(' to '), to);

/** A bar that is filled to `share`, from 0 to 1. The same figure must be there as text. */
export const meter = (share, tone = 'info') =>
  h('span.meter', { class: tone, vars: { share: Math.min(1, share).toFixed(3) }, 'aria-hidden': 'true' });

/** A sentence of the cluster, in which commands are in backquotes. */
export function prose(text) {
  const copy = command => navigator.clipboard && iconButton('copy', `Copy ${command}`, event => {
    const { parentNode } = event.currentTarget;
    navigator.clipboard.writeText(command).then(() => parentNode.animate({ background: ['var(--good-soft)', 'var(--sunken)'] }, 900));
  });
  return text.split('`').map((part, at) => (at % 2 ? h('span.command', h('code', part), copy(part)) : part));
}

/** The top of a page. `trail` has the links that lead to it; `resources` get their age, and a button that refreshes them. */
export function heading({ title, trail = [], beside, tools, resources = [] }) {
  resources = resources.filter(it => it.target);
  const at = Math.min(...resources.map(it => it.at ?? Infinity));
  const isBusy = resources.some(it => it.isBusy);
  return h('.heading',
    h('.titles',
      trail.length > 0 && h('nav.trail', { 'aria-label': 'Breadcrumb' }, trail.map(([text, href]) => h(href ? 'a' : 'span', { href }, text))),
      h('.title', h('h1', { tabindex: -1 }, title), beside)),
    tools,
    resources.length > 0 && h('.tools',
      at < Infinity && h('span.muted.age', `Read ${format.ago(at)}`),
      button('refresh', 'Refresh', () => resources.forEach(it => it.load()), { class: isBusy && 'busy' })));
}

export function card({ title, note, tools, kind }, ...content) {
  return h('section.card', { class: kind, 'data-key': title, 'aria-label': title },
    h('header', h('h2', title), note && h('span.muted', note), tools && h('.tools', tools)),
    content);
}

/** The most important fact of a page. */
export function banner(tone, title, detail, name = tone) {
  return h('.banner', { class: tone, 'data-key': 'banner' },
    h('span.emblem', icon(name)),
    h('div', h('p.headline', { role: 'status' }, title), detail && h('p.detail', detail)));
}

/** A row of large figures, each `{ label, value, unit, note, tone, href }`. */
export function figures(items) {
  const figure = ({ label, value, unit, note, tone, href }) => h('.figure', { class: tone },
    h('dt', href ? h('a', { href }, label) : label),
    h('dd.value', value ?? none(), unit && [' ', h('span.unit', unit)]),
    note && h('dd.note', note));
  return h('dl.figures', items.filter(Boolean).map(figure));
}

/** Pairs of label and value; those without a value are left out. */
export const facts = pairs =>
  h('dl.facts', pairs.filter(([, value]) => value).map(([label, value]) => h('div', h('dt', label), h('dd', value))));

/**
 * A table. A column is `[title, cell(row, index), kind]`, where the kind `number` aligns to the right. On a phone each row becomes a
 * block; the explicit roles keep it a table for screen readers. There, the table's kind `brief` omits the titles, and places cells by
 * their kinds: `lead` and `sum` in the first line, `sub` and `aside` in the second, `rest` below, and no others. A row with a `note` has
 * only its first cell, across all columns.
 */
export function table(columns, rows, { tone = () => {}, key = () => {}, total, kind } = {}) {
  columns = columns.filter(Boolean);
  const line = (row, at) => h('tr', { role: 'row', class: tone(row, at), 'data-key': key(row) },
    row.note ? h('td', { role: 'cell', colspan: columns.length }, columns[0][1](row, at))
      : columns.map(([title, cell, kind]) => h('td', { role: 'cell', class: kind, 'data-title': title }, h('div', cell(row, at) ?? none()))));
  return h('.table', { class: kind }, h('table', { role: 'table' },
    h('thead', h('tr', { role: 'row' }, columns.map(([title, , kind]) => h('th', { role: 'columnheader', scope: 'col', class: kind }, title)))),
    h('tbody', rows.map(line)),
    total && h('tfoot', line(total))));
}

/** `name` is an icon's. It must not become a class: `search` and `shards` are classes of other parts. */
export const empty = (name, title, detail) =>
  h('.empty', { class: name === 'warn' && 'warn' }, h('span.emblem', icon(name)), h('p.headline', title), detail && h('p.detail', prose(detail)));
