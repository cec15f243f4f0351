// Decides where the shown events are: in which lane, and how far along it.

import { bisect, byNumber } from './trace.js';

const ROLES = ['coordinator', 'participant', 'leader', 'replica', 'mover', 'placer'];
/** In microseconds. A longer time without a shown event is marked as a pause. */
const PAUSE = 20_000;

export class Layout {
  /** From top to bottom, each `{ group, node, role, name, index }`. Only places with a shown event have one. */
  lanes = [];
  /** The events that follow a pause, each `{ event, previous }`. */
  pauses = [];
  #lanes = new Map();
  #positions;

  /** `scale` is `steps` or `time`, and `detail` is `node` or `role`. */
  constructor(trace, events, { scale, detail, isFollowing }) {
    this.trace = trace;
    this.events = events;
    this.#arrangeLanes(detail, isFollowing);
    this.#arrangeEvents(scale);
  }

  #arrangeLanes(detail, isFollowing) {
    const places = new Set();
    for (const { place, to, other } of this.events) {
      places.add(place);
      places.add(other?.place ?? to);
    }
    places.delete(undefined);
    const lanes = new Map();
    const add = (place, lane) => {
      const key = JSON.stringify(lane);
      if (!lanes.has(key)) lanes.set(key, lane);
      this.#lanes.set(place, lanes.get(key));
    };
    const sorted = [...places].sort(inOrder);
    for (const place of sorted) {
      const { group, node, role, name } = place;
      if (group) add(place, { group, node, role: detail === 'role' ? role : undefined });
      else if (!node) add(place, { name: detail === 'role' || isFollowing ? name : 'clients' });
    }
    // An event of a whole node joins the node's first lane.
    for (const place of sorted.filter(it => it.node && !it.group)) {
      const isOwn = other => other.group && other.node === place.node;
      const lane = [...lanes.values()].find(isOwn);
      add(place, lane ?? { group: [...this.trace.places.values()].find(isOwn)?.group, node: place.node, role: undefined });
    }
    this.lanes = [...lanes.values()].sort(inOrder);
    this.lanes.forEach((lane, index) => Object.assign(lane, { index }));
  }

  /** An event is about one unit wide. Hidden events are where the last shown one is. */
  #arrangeEvents(scale) {
    const { events } = this;
    const averagePause = Math.max((events.at(-1)?.at - events[0]?.at) / events.length || 0, 1);
    this.#positions = new Float64Array(this.trace.events.length);
    let position = 0;
    let previous;
    for (const event of events) {
      const pause = event.at - (previous?.at ?? event.at);
      this.#positions.fill(position, previous?.index ?? 0, event.index);
      position += scale === 'time' ? pause / averagePause : stepWidth(previous, event, pause);
      if (pause >= PAUSE) this.pauses.push({ event, previous });
      previous = event;
    }
    this.#positions.fill(position, previous?.index ?? 0);
    this.length = position;
  }

  laneOf(place) {
    return this.#lanes.get(place);
  }

  /** The position of the event with this index, which may lie before or after the trace. */
  position(index) {
    return this.#positions[index] ?? (index < 0 ? -Infinity : Infinity);
  }

  /** The number of shown events before a position. */
  countBefore(position) {
    return bisect(this.events.length, index => this.#positions[this.events[index].index] < position);
  }
}

function stepWidth(previous, event, pause) {
  if (!previous) return 0;
  if (previous.kind === 'gap') return 6;
  if (pause >= PAUSE) return 3;
  const isBroadcast = pause === 0 && event.to && previous.name === event.name && previous.place === event.place && previous.to;
  if (isBroadcast) return 0;
  return event.kind === 'arrived' || event.link?.acknowledged ? 0.5 : 1;
}

/** Clients come first, then the groups, then nodes without one. */
function inOrder(a, b) {
  const rank = ({ group, node }) => (group ? 1 : node ? 2 : 0);
  const key = ({ group, node, name }) => (node ? `${group} ${node}` : name);
  return rank(a) - rank(b) || byNumber(key(a), key(b)) || ROLES.indexOf(a.role) - ROLES.indexOf(b.role);
}
