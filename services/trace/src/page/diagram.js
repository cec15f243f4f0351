// Draws the space-time diagram, with lanes from top to bottom and time from left to right, and the overview below it.

import { h } from './dom.js';
import { clock, description, span, title } from './text.js';
import { CATEGORIES } from './trace.js';

// Sizes in pixels.
const AXIS = 26;
const FLAGS = 26;
/** Below the lanes, for the lengths of pauses. */
const FOOT = 12;
const LANE = { least: 28, most: 72 };
const OVERVIEW = 36;
/** The room before the first event, and after the last. */
const INDENT = 16;
const LAST_LABEL = 130;
/** Pixels per unit of position at which labels fit. */
export const READABLE = 24;
const ZOOM_LIMIT = 2000;
/** Of more events in view only a sample is drawn: a browser without a graphics card draws 5,000 slanted lines in 15 ms. */
const EVENTS_DRAWN = 3000;
const LABELS_DRAWN = 500;
/** How many events before the view are searched for messages that reach into it. */
const LOOK_BACK = 2000;
const LABEL_ORDER = ['fault', 'commit', 'client', 'election', 'replication', 'internal', 'idle'];
const FONT = 'Inter, system-ui, sans-serif';

export class Diagram {
  canvas = h('canvas.lanes', { tabindex: 0, role: 'img', 'aria-label': 'Space-time diagram. The list of events has the same content.' });
  overview = h('canvas.overview', { 'aria-hidden': 'true' });
  /** The position at the left edge. */
  left = 0;
  zoom = READABLE;
  #isDue = false;
  #histogram;
  /** The labels of faults that were drawn, each `{ event, from, until }`. */
  #flags = [];

  constructor(viewer) {
    this.viewer = viewer;
  }

  get layout() {
    return this.viewer.layout;
  }

  /** The width of the column with the lanes' names. */
  get margin() {
    return (this.canvas.clientWidth < 600 ? 60 : 124) + (this.viewer.detail === 'role' ? 44 : 0);
  }

  get width() {
    return Math.max(this.canvas.clientWidth - this.margin, 1);
  }

  #zoomToFit(end) {
    return Math.max(this.width - INDENT - LAST_LABEL, 1) / Math.max(end, 1);
  }

  x(index) {
    return this.margin + (this.layout.position(index) - this.left) * this.zoom;
  }

  /** Events without a place are flags above the lanes. */
  y(place) {
    return place ? this.#laneY(this.layout.laneOf(place)) : AXIS + FLAGS / 2;
  }

  #laneY(lane) {
    return AXIS + FLAGS + (lane?.index + 0.5) * this.laneHeight;
  }

  moveBy(pixels) {
    this.left += pixels / this.zoom;
    this.drawSoon();
  }

  zoomBy(factor, x = this.margin + this.width / 2) {
    const position = this.left + (x - this.margin) / this.zoom;
    this.zoom *= factor;
    this.#clamp();
    this.left = position - (x - this.margin) / this.zoom;
    this.drawSoon();
  }

  /** Shows everything from the first event to this position. */
  fit(end = this.layout.length) {
    this.zoom = Math.min(this.#zoomToFit(end), 3 * READABLE);
    this.left = -INDENT / this.zoom;
    this.drawSoon();
  }

  /** Moves an event to this share of the width. */
  place(event, share) {
    this.left = this.layout.position(event.index) - (this.width * share) / this.zoom;
    this.drawSoon();
  }

  reveal(event) {
    const x = this.x(event.index) - this.margin;
    if (x < 16 || x > this.width - 60) this.place(event, 0.5);
    this.drawSoon();
  }

  /** The event near a point of the canvas, if there is one. */
  eventAt(x, y, reach) {
    const countBefore = pixel => this.layout.countBefore(this.left + (pixel - this.margin) / this.zoom);
    let nearest = this.#flags.find(flag => y > AXIS && y < AXIS + FLAGS && x >= flag.from && x <= flag.until)?.event;
    let distance = nearest ? 0 : reach;
    for (const event of this.layout.events.slice(countBefore(x - reach), countBefore(x + reach))) {
      const away = Math.hypot(this.x(event.index) - x, this.y(event.place) - y);
      if (away >= distance) continue;
      nearest = event;
      distance = away;
    }
    return x < this.margin ? undefined : nearest;
  }

  #clamp() {
    this.zoom = Math.min(Math.max(this.zoom, Math.min(this.#zoomToFit(this.layout.length), READABLE)), ZOOM_LIMIT);
    const last = this.layout.length - (this.width - LAST_LABEL) / this.zoom;
    this.left = Math.max(Math.min(this.left, last), -INDENT / this.zoom);
  }

  drawSoon() {
    if (this.#isDue) return;
    this.#isDue = true;
    requestAnimationFrame(() => {
      this.#isDue = false;
      this.#draw();
    });
  }

  #draw() {
    const { layout, canvas } = this;
    // The lanes fill the window's height if they can.
    const room = Math.max(innerHeight - canvas.getBoundingClientRect().top - scrollY - OVERVIEW - 22, 440) - AXIS - FLAGS - FOOT;
    this.laneHeight = Math.floor(Math.min(Math.max(room / layout.lanes.length, LANE.least), LANE.most));
    this.height = AXIS + FLAGS + Math.max(layout.lanes.length * this.laneHeight, 200) + FOOT;
    this.pen = penFor(canvas, this.height);
    this.colours = readColours(canvas.parentNode);
    this.#clamp();
    const first = layout.countBefore(this.left);
    const last = layout.countBefore(this.left + this.width / this.zoom);
    const stride = Math.ceil((last - first + 1) / EVENTS_DRAWN);
    const inView = layout.events.slice(first, last);
    const sample = inView.filter((event, index) => index % stride === 0 && event.place);
    this.#drawLanes();
    this.#drawPauses();
    this.#drawMessages([...layout.events.slice(Math.max(first - LOOK_BACK, 0), first), ...sample]);
    this.#drawFlags(inView.filter(event => !event.place));
    this.#drawMarks(sample);
    this.#drawSelection();
    if (this.zoom >= READABLE / 4) this.#drawLabels(sample);
    this.#drawNames();
    this.#drawAxis(inView);
    this.#drawOverview();
  }

  #fill(colour, x, y, width, height) {
    this.pen.fillStyle = colour;
    this.pen.fillRect(x, y, width, height);
  }

  #text(text, x, y, colour, { weight = 400, size = 11.5, align = 'left' } = {}) {
    Object.assign(this.pen, { font: `${weight} ${size}px ${FONT}`, fillStyle: colour, textAlign: align, textBaseline: 'middle' });
    this.pen.fillText(text, x, y);
  }

  #colourOf(event) {
    return this.colours[event.kind === 'lost' ? 'fault' : event.category];
  }

  #drawLanes() {
    const { colours, laneHeight, viewer: { trace } } = this;
    const right = this.canvas.clientWidth;
    const band = ({ from, until }, colour, y, height) => {
      const left = Math.max(this.x(from), 0);
      this.#fill(colour, left, y - height / 2, Math.max(Math.min(this.x(until), right) - left, 0), height);
    };
    for (const lane of this.layout.lanes) {
      const y = Math.floor(this.#laneY(lane));
      if (this.#startsGroup(lane)) this.#fill(colours.line, 0, Math.floor(y - laneHeight / 2), right, 1);
      for (const it of trace.leaderships) if (it.node === lane.node && it.group === lane.group) band(it, colours.leading, y + 0.5, 9);
      for (const it of trace.downtimes) if (it.node === lane.node) band(it, colours.down, y, laneHeight - 4);
      this.#fill(colours.strong, 0, y, right, 1);
    }
  }

  #startsGroup(lane) {
    return lane.index === 0 || this.layout.lanes[lane.index - 1].group !== lane.group;
  }

  /** Where steps have equal widths, long pauses and gaps would otherwise be invisible. */
  #drawPauses() {
    for (const { event, previous } of this.viewer.scale === 'steps' ? this.layout.pauses : []) {
      const left = this.x(previous.index) + 10;
      const width = this.x(event.index) - 10 - left;
      if (width < 12 || left + width < 0 || left > this.canvas.clientWidth) continue;
      this.#fill(this.colours.pause, left, AXIS + FLAGS, width, this.height);
      this.#text(`+${span(event.at - previous.at)}`, left + width / 2, this.height - 9, this.colours.muted, { align: 'center', size: 10.5 });
    }
  }

  /** Where a message starts and ends; nothing if the event sends none. */
  #arrowOf(event) {
    if (!event.to) return undefined;
    const from = { x: this.x(event.index), y: this.y(event.place) };
    const to = { x: event.other ? this.x(event.other.index) : from.x + this.zoom / 2, y: this.y(event.other?.place ?? event.to) };
    const isLost = event.kind === 'lost' || event.other?.kind === 'lost';
    return { from, to, isLost };
  }

  #drawMessages(events) {
    const { pen } = this;
    for (const event of events) {
      const arrow = this.#arrowOf(event);
      if (!arrow || arrow.to.x < this.margin || arrow.from.y === arrow.to.y) continue;
      const isMain = event.category === 'commit' || event.category === 'client';
      pen.globalAlpha = (isMain ? 0.95 : 0.55) * Math.min(1, 0.4 + this.zoom / READABLE);
      this.#drawArrow(arrow, this.colours[event.category], isMain ? 1.5 : 1);
    }
    pen.globalAlpha = 1;
  }

  #drawArrow({ from, to, isLost }, colour, lineWidth) {
    const { pen } = this;
    Object.assign(pen, { strokeStyle: colour, fillStyle: colour, lineWidth });
    pen.setLineDash(isLost ? [4, 3] : []);
    pen.beginPath();
    pen.moveTo(from.x, from.y);
    pen.lineTo(to.x, to.y);
    pen.stroke();
    pen.setLineDash([]);
    if (isLost || this.zoom < READABLE / 4) return;
    const angle = Math.atan2(to.y - from.y, to.x - from.x);
    const size = 5 + 2 * lineWidth;
    pen.beginPath();
    pen.moveTo(to.x, to.y);
    for (const side of [-0.4, 0.4]) pen.lineTo(to.x - size * Math.cos(angle + side), to.y - size * Math.sin(angle + side));
    pen.fill();
  }

  #drawMarks(events) {
    const { pen } = this;
    const size = Math.min(Math.max(this.zoom / 5, 1.2), 3.2);
    for (const event of events) {
      const x = this.x(event.index);
      const y = this.y(event.place) + 0.5;
      Object.assign(pen, { fillStyle: this.#colourOf(event), strokeStyle: this.#colourOf(event), lineWidth: 1.6 });
      pen.beginPath();
      if (event.kind === 'lost') {
        for (const side of [-size - 1, size + 1]) {
          pen.moveTo(x - side, y - size - 1);
          pen.lineTo(x + side, y + size + 1);
        }
        pen.stroke();
      } else if (event.to) {
        pen.arc(x, y, size, 0, 2 * Math.PI);
      } else if (event.kind !== 'arrived') {
        pen.roundRect(x - size - 1, y - size - 1, 2 * size + 2, 2 * size + 2, 1.5);
      }
      pen.fill();
      if (this.viewer.matches.has(event)) this.#ring(event, this.colours.election, 7);
    }
  }

  #ring(event, colour, radius) {
    Object.assign(this.pen, { strokeStyle: colour, lineWidth: 2 });
    this.pen.beginPath();
    this.pen.arc(this.x(event.index), this.y(event.place) + 0.5, radius, 0, 2 * Math.PI);
    this.pen.stroke();
  }

  #drawSelection() {
    const { selected } = this.viewer;
    if (!selected?.place) return;
    const arrow = this.#arrowOf(selected.source);
    if (arrow) this.#drawArrow(arrow, this.colours[selected.category], 3);
    this.#ring(selected, this.colours.text, 8);
  }

  /** Faults, gaps and the failure are vertical lines, with a label where there is room. */
  #drawFlags(events) {
    const { pen, colours, viewer } = this;
    const importance = event => (event === viewer.selected ? 0 : isSevere(event) ? 1 : 2);
    this.#flags = [];
    for (const event of events.toSorted((a, b) => importance(a) - importance(b))) {
      const x = Math.round(this.x(event.index));
      const colour = isSevere(event) ? colours.fault : colours.strong;
      this.#fill(colour, x - 1, AXIS + FLAGS - 4, event === viewer.selected ? 2 : 1, this.height);
      const whole = event.kind === 'fault' || event.kind === 'triggered' ? description(event) : event.name;
      const text = whole.length > 44 ? `${whole.slice(0, 43)}…` : whole;
      pen.font = `600 11.5px ${FONT}`;
      const width = pen.measureText(text).width + 16;
      const from = Math.max(Math.min(x - 8, this.canvas.clientWidth - width - 4), this.margin);
      if (this.#flags.some(flag => from < flag.until + 4 && flag.from < from + width + 4)) continue;
      this.#flags.push({ event, from, until: from + width });
      pen.fillStyle = isSevere(event) ? colours.solid : colours.line;
      pen.beginPath();
      pen.roundRect(from, AXIS + 3, width, FLAGS - 6, 6);
      pen.fill();
      this.#text(text, from + 8, AXIS + FLAGS / 2 + 0.5, isSevere(event) ? colours.onSolid : colours.text, { weight: 600 });
    }
  }

  /** Labels the most important events first, and omits labels that would overlap. */
  #drawLabels(events) {
    const { pen, colours, viewer } = this;
    const rank = event => (event === viewer.selected ? -1 : LABEL_ORDER.indexOf(event.category) + (event.link?.acknowledged ? 9 : 0));
    const taken = [];
    const labelled = events.filter(event => event.source === event && event.kind !== 'arrived');
    for (const event of labelled.toSorted((a, b) => rank(a) - rank(b)).slice(0, LABELS_DRAWN)) {
      const text = title(event);
      const laneY = this.y(event.place);
      const x = this.x(event.index) - 4;
      // One label serves a message to several receivers.
      if (taken.some(box => box.text === text && box.laneY === laneY && box.x === x)) continue;
      const weight = rank(event) < LABEL_ORDER.indexOf('replication') ? 600 : 400;
      pen.font = `${weight} 11.5px ${FONT}`;
      const width = pen.measureText(text).width;
      const isUpwards = this.y(event.other?.place ?? event.to ?? event.place) < laneY;
      const sides = (isUpwards ? [1, -1] : [-1, 1]).map(side => laneY + side * 13);
      const isFree = y => !taken.some(box => Math.abs(box.y - y) < 12 && x < box.x + box.width + 6 && box.x < x + width + 6);
      const y = sides.find(isFree);
      if (y === undefined) continue;
      taken.push({ text, laneY, x, y, width });
      Object.assign(pen, { strokeStyle: colours.surface, lineWidth: 3.5, lineJoin: 'round', textAlign: 'left', textBaseline: 'middle' });
      pen.strokeText(text, x, y);
      this.#text(text, x, y, weight === 600 ? colours.text : colours.muted, { weight });
    }
  }

  #drawNames() {
    const { colours, margin, laneHeight, viewer: { trace, selected } } = this;
    const isNarrow = this.canvas.clientWidth < 600;
    const isNow = ({ from, until }) => from <= selected?.index && selected.index < until;
    this.#fill(colours.surface, 0, AXIS, margin, this.height);
    this.#fill(colours.line, margin - 1, AXIS, 1, this.height);
    for (const lane of this.layout.lanes) {
      const y = this.#laneY(lane) + 0.5;
      const left = isNarrow ? 8 : 18;
      if (this.#startsGroup(lane)) {
        this.#fill(colours.line, 0, Math.floor(y - 0.5 - laneHeight / 2), margin, 1);
        if (lane.group) this.#text(lane.group, left, y, colours.text, { weight: 650, size: 13 });
      }
      this.#text(lane.node ?? lane.name, lane.group ? left + (isNarrow ? 24 : 28) : left, y, colours.text, { size: isNarrow ? 12 : 13 });
      const isDown = trace.downtimes.some(it => it.node === lane.node && isNow(it));
      const leads = trace.leaderships.some(it => it.node === lane.node && it.group === lane.group && isNow(it));
      const note = lane.role ?? (isNarrow ? '' : isDown ? 'down' : leads ? 'leader' : '');
      this.#text(note, margin - 8, y, note === 'down' ? colours.fault : colours.muted, { align: 'right', size: isNarrow ? 9 : 11 });
    }
  }

  #drawAxis(events) {
    const { colours } = this;
    const right = this.canvas.clientWidth;
    this.#fill(colours.sunken, 0, 0, right, AXIS);
    this.#fill(colours.line, 0, AXIS - 1, right, 1);
    this.#text('Time, s', right < 600 ? 8 : 18, AXIS / 2, colours.muted);
    let free = this.margin;
    for (const event of events) {
      const x = Math.round(this.x(event.index));
      if (x < free || x > right - 66) continue;
      this.#fill(colours.strong, x, 7, 1, AXIS - 7);
      this.#text(clock(event.at), x + 5, AXIS / 2, colours.muted, { size: 11 });
      free = x + 110;
    }
  }

  /** The events over the whole time, the faults among them, and the part that is in view. */
  #drawOverview() {
    const { colours, layout, viewer: { trace } } = this;
    const width = this.overview.clientWidth;
    const x = time => (time / this.duration) * (width - 3);
    this.pen = penFor(this.overview, OVERVIEW);
    if (this.#histogram?.layout !== layout || this.#histogram.width !== width) {
      const counts = new Uint32Array(Math.ceil(width / 3) + 1);
      for (const event of layout.events) counts[Math.floor(x(event.at) / 3)]++;
      this.#histogram = { layout, width, counts, most: Math.max(...counts, 1) };
    }
    const { counts, most } = this.#histogram;
    const timeAt = position => layout.events[Math.min(layout.countBefore(position), layout.events.length - 1)]?.at ?? 0;
    const from = x(timeAt(this.left));
    const until = x(timeAt(this.left + this.width / this.zoom));
    this.#fill(colours.leading, from, 0, until - from + 3, OVERVIEW);
    counts.forEach((count, column) => {
      const bar = Math.ceil(Math.sqrt(count / most) * (OVERVIEW - 12));
      this.#fill(colours.internal, column * 3, OVERVIEW - bar, 2, bar);
    });
    for (const fault of trace.faults) this.#fill(colours.fault, x(fault.at), 0, 2, 8);
    if (trace.failure) this.#fill(colours.fault, x(trace.failure.at), 0, 3, OVERVIEW);
    Object.assign(this.pen, { strokeStyle: colours.replication, lineWidth: 1.5 });
    this.pen.strokeRect(from, 1, until - from + 3, OVERVIEW - 2);
  }

  /** The time that the overview spans, in microseconds. */
  get duration() {
    return Math.max(this.viewer.trace.events.at(-1)?.at ?? 0, 1);
  }
}

const isSevere = ({ kind }) => kind === 'fault' || kind === 'triggered' || kind === 'violated';

/** Clears a canvas, and gives it this height and the screen's resolution. */
function penFor(canvas, height) {
  canvas.style.height = `${height}px`;
  canvas.width = canvas.clientWidth * devicePixelRatio;
  canvas.height = height * devicePixelRatio;
  const pen = canvas.getContext('2d');
  pen.scale(devicePixelRatio, devicePixelRatio);
  return pen;
}

/** A canvas knows neither variables nor `light-dark()`, so an element resolves the style sheet's colours. */
function readColours(parent) {
  const probe = parent.appendChild(h('span'));
  const read = (variable, tone = '') => {
    probe.className = tone;
    probe.style.color = `var(--${variable})`;
    return getComputedStyle(probe).color;
  };
  const colours = { strong: read('line-strong'), solid: read('solid', 'bad'), onSolid: read('on-solid', 'bad') };
  for (const name of ['surface', 'sunken', 'line', 'text', 'muted', 'leading', 'down', 'pause']) colours[name] = read(name);
  for (const [name, { tone }] of Object.entries(CATEGORIES)) colours[name] = read('mark', tone);
  probe.remove();
  return colours;
}
