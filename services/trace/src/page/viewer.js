// What the viewer shows: the filters, the selected event, and the transaction that it follows.

import { Diagram, READABLE } from './diagram.js';
import { redraw } from './dom.js';
import { Layout } from './layout.js';
import { description, title } from './text.js';
import { bisect } from './trace.js';

/** The fault report notices that a node is down up to this many microseconds late. */
const REPORT_PRECISION = 5000;

export class Viewer {
  /** The categories and groups that are filtered out. */
  hidden = new Set(['internal', 'idle']);
  /** `steps` or `time`. */
  scale = 'steps';
  /** What a lane stands for: `node` or `role`. */
  detail = 'node';
  /** The id of the transaction that it follows. */
  txn;
  selected;
  query = '';
  matches = new Set();
  /** Why the link that opened the page could not be followed. */
  problem;
  diagram = new Diagram(this);

  constructor(trace) {
    this.trace = trace;
    this.#arrange();
  }

  /** Goes where the URL says: `#t=MICROSECONDS`, `#txn=ID` or both. By default that is the failure, or else the first fault. */
  openLink() {
    const { trace } = this;
    const link = new URLSearchParams(location.hash.slice(1));
    const txn = link.get('txn')?.replace(/^0+(?=.)/, '');
    this.problem = txn && !trace.txns.has(txn) ? `This trace has no transaction ${txn}.` : undefined;
    this.txn = trace.txns.has(txn) ? txn : undefined;
    // The viewer's own links are exact.
    const slack = link.has('txn') ? 0 : REPORT_PRECISION;
    if (/^\d+$/.test(link.get('t'))) this.selected = trace.eventAt(Number(link.get('t')), slack, this.#filter());
    else if (this.txn) this.selected = trace.txns.get(txn)[0];
    else this.selected = trace.failure ?? trace.faults[0] ?? trace.events.find(this.#filter());
    if (!link.has('txn') && trace.faults.includes(this.selected)) {
      // The effect of a fault on a single transaction is a story; with more, the reader chooses.
      const interrupted = trace.interruptedBy(this.selected);
      if (interrupted.length === 1) [this.txn] = interrupted;
    }
    this.#arrange();
    this.#frame();
  }

  /** Shows only one transaction, or all without an id. The URL then leads to this view. */
  follow(txn) {
    this.txn = txn;
    this.problem = undefined;
    if (txn && !this.#filter()(this.selected)) [this.selected] = this.trace.txns.get(txn);
    history.pushState(null, '', `#t=${this.selected.at}&txn=${txn ?? ''}`);
    this.#arrange();
    this.#frame();
  }

  /** Goes to a fault or to the failure, also if it lies outside the followed transaction. */
  visit(event) {
    this.txn = undefined;
    this.selected = event;
    history.pushState(null, '', event === this.trace.failure ? '#' : `#t=${event.at}&txn=`);
    this.#arrange();
    this.#frame();
  }

  select(event) {
    if (!event) return;
    const isShown = this.layout.events[this.#rank(event)] === event;
    this.selected = event;
    if (!isShown) this.#arrange();
    this.diagram.reveal(event);
    redraw();
  }

  /** Selects the next (1) or the previous (-1) of the shown events that `isWanted`. Returns whether there is one. */
  step(direction, isWanted = event => event.kind !== 'arrived') {
    const { events } = this.layout;
    for (let rank = this.#rank(this.selected) + direction; events[rank]; rank += direction) {
      if (!isWanted(events[rank])) continue;
      this.select(events[rank]);
      return true;
    }
    return false;
  }

  /** The shown events around the selected one, without arrivals: up to `count` on each side. */
  neighbours(count) {
    const rank = this.#rank(this.selected);
    const isListed = event => event.kind !== 'arrived' || event === this.selected;
    return this.layout.events.slice(Math.max(rank - 2 * count, 0), rank + 2 * count).filter(isListed);
  }

  /** Hides or shows a category or a group. */
  toggle(name) {
    if (!this.hidden.delete(name)) this.hidden.add(name);
    this.change({});
  }

  /** Changes `scale` or `detail`. The selected event stays where it is. */
  change(settings) {
    const { diagram, selected } = this;
    const share = selected && (diagram.x(selected.index) - diagram.margin) / diagram.width;
    Object.assign(this, settings);
    this.#arrange();
    if (selected) diagram.place(selected, share);
  }

  search(query) {
    this.query = query;
    const wanted = query.trim().toLowerCase();
    const textOf = event => [title(event), description(event), event.text, event.place?.name, event.parts, event.txns].join(' ');
    const isMatch = event => event.kind !== 'arrived' && textOf(event).toLowerCase().includes(wanted);
    this.matches = new Set(wanted ? this.layout.events.filter(isMatch) : []);
    this.diagram.drawSoon();
    redraw();
  }

  /** Selects the next or the previous match, and starts over at the end. */
  nextMatch(direction) {
    if (!this.step(direction, event => this.matches.has(event))) this.select([...this.matches].at(direction > 0 ? 0 : -1));
  }

  #rank(event) {
    const { events } = this.layout;
    return bisect(events.length, rank => events[rank].index < event?.index);
  }

  #filter() {
    const { hidden, trace } = this;
    const isGroupShown = place => !hidden.has(place?.group);
    const passes = ({ category, place, to, other }) => !hidden.has(category) && isGroupShown(place) && isGroupShown(other?.place ?? to);
    if (!this.txn) return event => passes(event) || event === trace.culprit;

    const own = trace.txns.get(this.txn);
    const places = own.map(event => event.place).filter(place => place?.group);
    const groups = new Set(places.map(place => place.group));
    const nodes = new Set(places.map(place => place.node));
    // Faults and changes of leader explain why a transaction takes the way that it does.
    const isContext = ({ index, category, kind, place }) => {
      if (index < own[0].index || index > own.at(-1).index) return false;
      if (category === 'election') return kind === 'event' && groups.has(place.group);
      return category === 'fault' && kind !== 'armed' && (!place || nodes.has(place.node));
    };
    const ownEvents = new Set(own);
    return event => (ownEvents.has(event) || isContext(event)) && passes(event);
  }

  #arrange() {
    const { trace, selected, scale, detail } = this;
    const isShown = this.#filter();
    const events = trace.events.filter(event => isShown(event) || event === selected || event === selected?.other);
    this.layout = new Layout(trace, events, { scale, detail, isFollowing: Boolean(this.txn) });
    this.search(this.query);
  }

  /** Zooms so that labels are readable, and shows a followed transaction up to its response if that allows it. */
  #frame() {
    const { diagram, selected, trace } = this;
    if (this.txn) {
      const end = trace.summaryOf(this.txn).response ?? this.layout.events.at(-1);
      diagram.fit(this.layout.position(Math.max(end.index, selected.index)));
      if (diagram.zoom > READABLE / 2) return;
    }
    diagram.zoom = READABLE;
    if (selected) diagram.place(selected, selected === trace.failure ? 0.8 : 0.3);
  }
}
