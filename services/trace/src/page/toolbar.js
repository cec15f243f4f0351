// The controls around the diagram, and their help.

import { h } from './dom.js';
import { count, plural } from './format.js';
import { shortcuts } from './gestures.js';
import { description, plain, shortId, span } from './text.js';
import { CATEGORIES } from './trace.js';
import { button, choice, icon, iconButton } from './ui.js';

export function toolbar(viewer) {
  const { diagram } = viewer;
  const zoomButton = (sign, label, onclick) => h('button.icon-button.sign', { type: 'button', title: label, 'aria-label': label, onclick }, sign);
  return h('.toolbar',
    faultMenu(viewer),
    searchField(viewer),
    h('.tools',
      choice('Horizontal axis', [['steps', 'Steps'], ['time', 'Time']], viewer.scale, scale => viewer.change({ scale })),
      choice('Lanes', [['node', 'Nodes'], ['role', 'Roles']], viewer.detail, detail => viewer.change({ detail })),
      h('span.zoom',
        zoomButton('−', 'Zoom out', () => diagram.zoomBy(1 / 1.5)),
        zoomButton('+', 'Zoom in', () => diagram.zoomBy(1.5)),
        iconButton('plain', 'Help', () => document.querySelector('dialog').showModal()))));
}

function faultMenu(viewer) {
  const { faults, failure, events } = viewer.trace;
  const targets = failure ? [failure, ...faults] : faults;
  const label = event => (event === failure ? event.name : `${event.place?.name ?? ''} ${description(event)}`.trim());
  const option = event => h('option', { value: event.index }, `${span(event.at)}: ${label(event).slice(0, 80)}`);
  const onchange = ({ target }) => {
    viewer.visit(events[target.value]);
    target.value = '';
    target.blur();
  };
  return targets.length > 0 && h('select', { 'aria-label': 'Go to a fault', onchange },
    h('option', { value: '', hidden: true }, `Go to a fault (${count(faults.length)})`), targets.map(option));
}

function searchField(viewer) {
  const onkeydown = ({ key, shiftKey }) => key === 'Enter' && viewer.nextMatch(shiftKey ? -1 : 1);
  return h('label.find',
    icon('search'),
    h('input', { type: 'search', placeholder: 'Search', 'aria-label': 'Search events', spellcheck: 'false', onkeydown, oninput: ({ target }) => viewer.search(target.value) }),
    h('span.muted', { role: 'status' }, viewer.query && plural(viewer.matches.size, 'match', 'matches')));
}

/** The legend, whose entries are also the filters. */
export function filters(viewer) {
  const chip = (name, label, tone) =>
    h('button.chip', { type: 'button', class: tone, 'aria-pressed': String(!viewer.hidden.has(name)), onclick: () => viewer.toggle(name) }, tone && h('i.dot'), label);
  const categories = Object.entries(CATEGORIES).filter(([name]) => name !== 'fault');
  const { groups } = viewer.trace;
  return h('.filters', { role: 'group', 'aria-label': 'Filters' },
    categories.map(([name, { label, tone }]) => chip(name, label, tone)),
    groups.length > 1 && h('span.groups', groups.map(group => chip(group, group))));
}

/** Names the transaction that the viewer follows. */
export function following(viewer) {
  if (!viewer.txn) return undefined;
  const { action, response, duration } = viewer.trace.summaryOf(viewer.txn);
  const copy = ({ currentTarget }) => {
    history.replaceState(null, '', `#t=${viewer.selected.at}&txn=${viewer.txn}`);
    navigator.clipboard.writeText(location.href).then(() => currentTarget.animate({ background: ['var(--good-soft)', 'var(--surface)'] }, 900));
  };
  return h('.following', { 'data-key': 'following' },
    h('p',
      h('strong', { title: viewer.txn }, `Transaction ${shortId(viewer.txn)}`),
      action && h('span', plain(action)),
      response && h('span', `${description(response) || 'Response'} after ${span(duration)}`)),
    h('.tools', navigator.clipboard && button('copy', 'Copy link', copy), button(null, 'Show all', () => viewer.follow(undefined))));
}

export function help(viewer) {
  const row = (term, text) => h('div', h('dt', term), h('dd', text));
  return h('dialog.card', { 'aria-label': 'Help' },
    h('header', h('h2', 'How to read a trace'), h('form.tools', { method: 'dialog' }, h('button.button', 'Close'))),
    h('dl.facts',
      row('Lanes', 'One for each replica, or each of its roles. A blue band marks the leader, and a red one a node that is down.'),
      row('Arrows', 'Messages, from sending to arrival. A dashed line is a lost message.'),
      row('Steps, Time', 'Steps gives each event the same width, and shades long pauses. Time draws to scale.'),
      row('Idle traffic', 'Heartbeats, timers and other messages that a cluster also sends without load.'),
      row('Mouse, touch', 'Drag to move. Pinch, or scroll with Ctrl, to zoom. Double-click a message to follow its transaction.'),
      shortcuts(viewer).map(({ keys, label, help: text }) => row(h('kbd', label ?? keys.join(' ')), text))));
}
