// The panel beside the diagram: the selected event with its role's state, and the list of events.

import { h } from './dom.js';
import { count, words } from './format.js';
import { clock, description, parseDebug, plain, shortId, span, title } from './text.js';
import { CATEGORIES } from './trace.js';
import { button, iconButton } from './ui.js';

// Maximum numbers of items shown.
const TRANSACTIONS = 8;
const FIELDS = 40;
const NEIGHBOURS = 60;

const dot = event => h('i.dot', { class: event.kind === 'lost' ? 'bad' : CATEGORIES[event.category].tone });

const pairs = rows => h('dl.pairs', rows.filter(row => row?.[1]).map(([name, value]) => [h('dt', name), h('dd', value)]));

export function eventCard(viewer) {
  const { selected: event, trace } = viewer;
  if (!event) return undefined;
  const { parts, detail } = event.source;
  const isFault = trace.faults.includes(event);
  return h('section.card.event', { 'aria-label': 'Selected event' },
    h('header', h('h2', dot(event), words(title(event))), h('time.muted', `${clock(event.at)} s`),
      h('.tools', iconButton('back', 'Previous event', () => viewer.step(-1)), iconButton('forward', 'Next event', () => viewer.step(1)))),
    h('.scrolled',
      description(event) && h('p.description', description(event)),
      pairs([
        ...whereabouts(viewer, event),
        isFault ? ['Interrupted', followButtons(viewer, trace.interruptedBy(event))] : ['Transaction', followButtons(viewer, event.txns)],
      ]),
      parts && h('ol.parts', parts.map(part => h('li', plain(part)))),
      state(viewer),
      detail && h('details', { 'data-key': 'fields' }, h('summary', 'All fields'), tree(parseDebug(detail)))));
}

function whereabouts(viewer, event) {
  const { source: sending } = event;
  if (!sending.to) return [['Where', event.place?.name]];
  const arrival = sending === event ? event.other : event;
  const link = (target, text) => (target && target !== event ? h('button.link', { type: 'button', onclick: () => viewer.select(target) }, text) : text);
  return [['From', link(sending, sending.place.name)], ['To', link(arrival, (arrival?.place ?? sending.to).name)], ['Delivery', delivery(sending, arrival)]];
}

function delivery(sending, arrival) {
  if (sending.kind === 'local') return 'within the node';
  if (sending.kind === 'lost') return 'lost in the network';
  if (!arrival) return 'no arrival in this trace';
  return arrival.kind === 'lost' ? `lost: ${arrival.text}` : `after ${span(arrival.at - sending.at)}`;
}

function followButtons(viewer, txns) {
  const follow = txn => (txn === viewer.txn ? h('code', shortId(txn)) : button(null, ['Follow ', h('code', shortId(txn))], () => viewer.follow(txn), { title: txn }));
  return txns.length > 0 && h('span.several', txns.slice(0, TRANSACTIONS).map(follow), txns.length > TRANSACTIONS && `and ${count(txns.length - TRANSACTIONS)} more`);
}

/** A failure has the state of the role that acted last, and a fault that of the followed transaction's coordinator. */
function stateSource({ trace, selected, txn }) {
  if (selected === trace.failure) return trace.culprit;
  if (!txn || !trace.faults.includes(selected)) return selected;
  const last = trace.txns.get(txn).findLast(({ index, place }) => index < selected.index && place?.role === 'coordinator');
  return { index: selected.index, place: last?.place };
}

/** The state of the event's role, in which the event's changes are marked. */
function state(viewer) {
  const event = stateSource(viewer);
  const { now, before } = event?.place ? viewer.trace.stateAt(event.place, event) : {};
  if (!now?.fields) return undefined;
  const parse = ({ fields }) => new Map(fields.split('\n\n').map(field => field.split('\t')));
  const old = now.from === event.index && before && parse(before);
  const row = ([name, value]) => [words(name), old && old.get(name) !== value ? h('mark', { title: `Before: ${plain(old.get(name))}` }, plain(value)) : plain(value)];
  return h('details.state', { 'data-key': 'state', open: true }, h('summary', `State of ${event.place.name}`), pairs([...parse(now)].map(row)));
}

function tree(value) {
  if (typeof value === 'string') return value;
  const field = ([name, inner], index) => h('li', h('span.muted', name.replaceAll('_', ' ') || index), ' ', inner.name, inner.fields?.length === 0 ? ' –' : tree(inner));
  return h('ul.tree', value.fields.slice(0, FIELDS).map(field), value.fields.length > FIELDS && h('li.muted', `and ${count(value.fields.length - FIELDS)} more`));
}

export function listCard(viewer) {
  const short = place => place?.node ?? place?.name;
  const item = event => {
    const { place, to } = event.source;
    return h('li', { 'data-key': event.index },
      h('button', { type: 'button', 'aria-current': event === viewer.selected && 'true', title: description(event), onclick: () => viewer.select(event) },
        h('time.muted', clock(event.at)),
        h('span.route', short(place), to && ` → ${short(to)}`),
        h('span.what', dot(event), title(event), event.kind === 'lost' && ' (lost)', ' ', h('span.muted', description(event)))));
  };
  return h('section.card.list', { 'aria-label': 'Events' },
    h('header', h('h2', 'Events'), h('span.muted', viewer.txn ? 'of this transaction' : 'around the selected one')),
    h('ol.scrolled', viewer.neighbours(NEIGHBOURS).map(item)));
}

/** Scrolls the list to the selected event, but never the page. */
export function scrollToSelected() {
  const list = document.querySelector('.list ol');
  const item = list?.querySelector('[aria-current]');
  if (!item) return;
  const top = item.getBoundingClientRect().top - list.getBoundingClientRect().top;
  if (top < 0 || top > list.clientHeight - item.clientHeight) list.scrollTop += top - list.clientHeight / 3;
}
