'use strict';
// The space-time diagram: places from top to bottom, time from left to right.

const LABELS = 140; // the width of the column with the places' names
const AXIS = 22; // the height of the line with the times
// A message over more events than this is looked for on its own.
const LONG = 200;
// More events than this in view are drawn as density, and of their messages only so many: a browser without a graphics
// card draws 5,000 slanted lines in 15 ms.
const [MANY, SOME] = [4000, 1200];

function firstFrom(count, isBefore) {
  let [low, high] = [0, count];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isBefore(middle)) low = middle + 1; else high = middle;
  }
  return low;
}

function shortTime(us) {
  const [seconds, rest] = [Math.floor(us / 1e6), String(Math.floor(us % 1e6)).padStart(6, '0')];
  return `${seconds}.${rest.slice(0, 3)} ${rest.slice(3)}`;
}

class Diagram {
  constructor(trace, canvas, overview) {
    Object.assign(this, { trace, canvas, overview });
    this.pen = canvas.getContext('2d');
    this.overviewPen = overview.getContext('2d');
    this.evenly = true;
    this.zoom = 24; // pixels for an average event
    this.left = 0; // the position at the left edge
    this.top = 0; // pixels
    this.selected = -1;
    this.pinned = -1;
    this.matches = new Set();
    this.isDue = false;
    this.readColours();
    this.down = this.findDown();
    this.lanes = new Lanes(trace);
  }

  // What a node is to its group when the selected event happens.
  standing(lane) {
    const isDown = ({ node, from, until }) => node === lane.place.node && from <= this.selected && this.selected < until;
    return this.down.some(isDown) ? 'down' : this.lanes.standing(lane, this.selected);
  }

  readColours() {
    this.isOverviewOld = true;
    const style = getComputedStyle(document.documentElement);
    const names = ['back', 'band', 'line', 'text', 'faint', 'accent', 'bad', 'down', 'match', ...Object.keys(FAMILIES)];
    this.colour = Object.fromEntries(names.map((name) => [name, style.getPropertyValue(`--${name}`).trim()]));
  }

  // When which node was down: rows from and until.
  findDown() {
    const [spans, open] = [[], new Map()];
    for (let row = 0; row < this.trace.count; row++) {
      const node = this.trace.places[this.trace.place[row]].node;
      if (this.trace.sort(row) === 'down') open.set(node, row);
      if (this.trace.sort(row) === 'up') {
        // What it was before the first row is not known, unless it starts.
        if (open.has(node)) spans.push({ node, from: open.get(node), until: row });
        open.delete(node);
      }
    }
    open.forEach((from, node) => spans.push({ node, from, until: this.trace.count - 1 }));
    return spans;
  }

  // Arranges the places, and the rows that are shown, in their order.
  show(order, isPlaceShown) {
    this.order = order;
    this.lanes.arrange(isPlaceShown, this.canvas.clientHeight - AXIS);
    this.placeRows();
  }

  y(row) { return this.lanes.y[this.trace.place[row]]; }

  // Where every row is: evenly, with a little room for pauses, or as time goes. Those that are not shown are where the
  // last one that is was.
  placeRows() {
    const { trace, order } = this;
    this.position = new Float64Array(trace.count);
    const length = trace.at[order.at(-1) ?? 0] - trace.at[order[0] ?? 0];
    const average = Math.max(length / Math.max(order.length, 1), 1e-3);
    let [position, row] = [0, 0];
    order.forEach((shown, index) => {
      for (; row < shown; row++) this.position[row] = position;
      const pause = index ? trace.at[shown] - trace.at[order[index - 1]] : 0;
      position += this.evenly ? 1 + Math.min(5, Math.log2(1 + pause / 100) / 2) : pause / average;
      this.position[shown] = position;
      row = shown + 1;
    });
    for (; row < trace.count; row++) this.position[row] = position;
    this.end = position;
    const isLong = (row) => trace.sort(row) === 'sent' && this.position[trace.other[row]] - this.position[row] > LONG;
    this.long = order.filter(isLong);
    this.isOverviewOld = true;
  }

  get width() { return this.canvas.clientWidth - LABELS; }

  x(row) { return LABELS + (this.position[row] - this.left) * this.zoom; }

  resize() {
    const ratio = window.devicePixelRatio || 1;
    for (const canvas of [this.canvas, this.overview]) {
      canvas.width = canvas.clientWidth * ratio;
      canvas.height = canvas.clientHeight * ratio;
      canvas.getContext('2d').setTransform(ratio, 0, 0, ratio, 0, 0);
    }
    this.isOverviewOld = true;
    this.due();
  }

  due() {
    if (this.isDue) return;
    this.isDue = true;
    requestAnimationFrame(() => { this.isDue = false; this.draw(); });
  }

  limit() {
    const least = Math.min(this.width / (this.end + 4), 24);
    this.zoom = Math.min(Math.max(this.zoom, least), 400);
    const room = this.width / this.zoom;
    this.left = Math.max(-2, Math.min(this.left, this.end + 3 - room));
    if (room > this.end + 5) this.left = -2;
    this.top = Math.max(0, Math.min(this.top, this.lanes.height + AXIS - this.canvas.clientHeight));
  }

  move(x, y) {
    this.left += x / this.zoom;
    this.top += y;
    this.due();
  }

  zoomBy(factor, x = LABELS + this.width / 2) {
    const under = this.left + (x - LABELS) / this.zoom;
    this.zoom *= factor;
    this.limit();
    this.left = under - (x - LABELS) / this.zoom;
    this.due();
  }

  zoomToAll() {
    this.zoom = Math.min(this.width / (this.end + 4), 90);
    this.left = 0;
    this.due();
  }

  // Brings a row into view, at this share of the width if it is not.
  reveal(row, share = 0.5, always = false) {
    const [x, y] = [this.x(row) - LABELS, this.y(row)];
    if (always || x < 40 || x > this.width - 60) this.left = this.position[row] - (this.width * share) / this.zoom;
    const room = this.canvas.clientHeight - AXIS;
    if (y >= 0 && (y - this.top < this.lanes.each || y - this.top > room - this.lanes.each)) this.top = y - room / 2;
    this.due();
  }

  isInView(row) {
    const [x, y] = [this.x(row), this.y(row) - this.top];
    return x >= LABELS && x <= this.canvas.clientWidth && (y < 0 || (y > 0 && y < this.canvas.clientHeight - AXIS));
  }

  // The index in `order` of the first row at or behind a position.
  indexAt(position) {
    return firstFrom(this.order.length, (index) => this.position[this.order[index]] < position);
  }

  // The row at a point of the canvas, if one is near.
  rowAt(x, y) {
    const at = (pixel) => this.indexAt(this.left + (pixel - LABELS) / this.zoom);
    let [best, distance] = [-1, 14 ** 2];
    for (let index = at(x - 14); index < at(x + 14); index++) {
      const row = this.order[index];
      const away = (this.x(row) - x) ** 2 + (this.y(row) - this.top + AXIS - y) ** 2;
      if (away < distance) [best, distance] = [row, away];
    }
    return best;
  }

  placeAt(y) {
    const lane = this.lanes.at(y + this.top - AXIS);
    return lane ? this.lanes.foremost(lane) : -1;
  }

  draw() {
    this.limit();
    const { pen, canvas } = this;
    const [width, height] = [canvas.clientWidth, canvas.clientHeight];
    pen.fillStyle = this.colour.back;
    pen.fillRect(0, 0, width, height);
    const [first, last] = [this.indexAt(this.left), this.indexAt(this.left + this.width / this.zoom)];
    pen.save();
    pen.beginPath();
    pen.rect(0, AXIS, width, height - AXIS);
    pen.clip();
    pen.translate(0, AXIS - this.top);
    this.drawPlaces(width);
    this.drawMessages(first, last);
    if (last - first > MANY) this.drawDensity(first, last); else this.drawEvents(first, last);
    this.drawMarks(first, last);
    this.drawNames();
    pen.restore();
    this.drawAxis(width, first, last);
    if (this.trace.violated >= 0) this.drawFlag();
    this.drawOverview();
  }

  drawPlaces(width) {
    const { pen } = this;
    const { list, each } = this.lanes;
    let isOdd = true;
    for (const lane of list) {
      if (lane.starts) isOdd = !isOdd;
      pen.fillStyle = isOdd ? this.colour.band : this.colour.back;
      pen.fillRect(0, lane.y - each / 2, width, each);
    }
    pen.fillStyle = this.colour.down;
    for (const { node, from, until } of this.down) {
      const [left, right] = [Math.max(this.x(from), LABELS), Math.min(this.x(until), width)];
      if (right <= left) continue;
      list.filter((lane) => lane.place.node === node).forEach((lane) => pen.fillRect(left, lane.y - each / 2, right - left, each));
    }
    pen.strokeStyle = this.colour.line;
    pen.lineWidth = 1;
    pen.beginPath();
    list.forEach(({ y }) => { pen.moveTo(LABELS, Math.floor(y) + 0.5); pen.lineTo(width, Math.floor(y) + 0.5); });
    pen.stroke();
  }

  // Lines from where something was sent to where it came; of too many, some.
  drawMessages(first, last) {
    const { trace, pen, order } = this;
    const begin = this.indexAt(this.left - LONG);
    const every = last - first > MANY ? Math.ceil((last - begin) / SOME) : 1;
    const paths = new Map();
    const line = (row) => {
      const other = trace.other[row];
      const isHanded = trace.sort(row) === 'handed';
      if (!isHanded && !trace.isSending(row)) return;
      const [from, to] = [this.y(row), this.lanes.y[other < 0 ? trace.to[row] : trace.place[other]]];
      if (!(from >= 0 && to >= 0)) return;
      const isLost = trace.isLost(row);
      const kind = isLost ? 'bad' : trace.family[row];
      if (!paths.has(kind)) paths.set(kind, new Path2D());
      const path = paths.get(kind);
      const x = this.x(row);
      if (isHanded || (other >= 0 && !isLost)) {
        path.moveTo(x, from);
        path.lineTo(isHanded ? x + Math.min(this.zoom / 2, 8) : this.x(other), to);
        return;
      }
      // It gets half of the way: lost, or not there yet when the trace ends.
      const [endX, endY] = [Math.max((x + this.x(other < 0 ? row : other)) / 2, x + Math.min(this.zoom, 20)), (from + to) / 2];
      path.moveTo(x, from);
      path.lineTo(endX, endY);
      if (isLost && this.zoom > 3) {
        path.moveTo(endX - 4, endY - 4); path.lineTo(endX + 4, endY + 4);
        path.moveTo(endX - 4, endY + 4); path.lineTo(endX + 4, endY - 4);
      }
    };
    for (let index = begin; index < last; index++) {
      if (every === 1 || index % every === 0) line(order[index]);
    }
    const isBehind = (index) => this.position[this.long[index]] < this.left - LONG;
    for (let index = firstFrom(this.long.length, isBehind) - 1, left = SOME; index >= 0 && left > 0; index--, left--) {
      if (this.position[trace.other[this.long[index]]] >= this.left) line(this.long[index]);
    }
    pen.globalAlpha = every > 1 ? 0.25 : 0.6;
    paths.forEach((path, kind) => {
      pen.strokeStyle = this.colour[kind];
      pen.lineWidth = kind === 'bad' ? 1.5 : 1;
      pen.stroke(path);
    });
    pen.globalAlpha = 1;
  }

  // Where something happens, by pixel: neighbours are one stroke.
  drawDensity(first, last) {
    const { trace, pen, order } = this;
    const columns = this.width + 1;
    const filled = new Map();
    for (let index = first; index < last; index++) {
      const row = order[index];
      const y = this.y(row);
      if (y < 0) continue;
      if (!filled.has(y)) filled.set(y, new Uint8Array(columns));
      filled.get(y)[Math.max(0, Math.floor(this.x(row) - LABELS))] |= trace.family[row] === 'fault' ? 2 : 1;
    }
    for (const [bit, colour, half] of [[1, this.colour.paxos, 3], [2, this.colour.fault, 6]]) {
      pen.fillStyle = colour;
      pen.beginPath();
      filled.forEach((cells, y) => {
        for (let cell = 0; cell < columns; cell++) {
          if (!(cells[cell] & bit)) continue;
          const from = cell;
          while (cells[cell + 1] & bit) cell++;
          pen.rect(LABELS + from, y - half, cell - from + 1, 2 * half);
        }
      });
      pen.fill();
    }
  }

  drawEvents(first, last) {
    const { trace, pen, order } = this;
    const size = Math.max(1.5, Math.min(4, this.zoom / 4));
    const paths = new Map();
    const next = new Map(); // by place: where the next event is
    pen.font = '10px ui-monospace, monospace';
    const letter = pen.measureText('m').width;
    for (let index = last - 1; index >= first; index--) {
      const row = order[index];
      const y = this.y(row);
      if (y < 0) continue;
      const [x, sort] = [this.x(row), trace.sort(row)];
      const key = `${sort === 'lost' || sort === 'violated' ? 'bad' : trace.family[row]} ${sort === 'sent' ? 'open' : 'full'}`;
      if (!paths.has(key)) paths.set(key, new Path2D());
      shape(paths.get(key), sort, x, y, size);
      const room = (next.get(y) ?? this.canvas.clientWidth + 200) - x - size - 8;
      next.set(y, x);
      if (room > 5 * letter && sort !== 'violated') this.drawLabel(row, x + size + 3, y, Math.floor(room / letter));
    }
    paths.forEach((path, key) => {
      const [colour, fill] = key.split(' ');
      pen.fillStyle = fill === 'open' ? this.colour.back : this.colour[colour];
      pen.strokeStyle = this.colour[colour];
      pen.lineWidth = 1.2;
      pen.fill(path);
      pen.stroke(path);
    });
  }

  drawLabel(row, x, y, letters) {
    const { pen, trace } = this;
    const name = trace.name(row);
    if (name.length > letters + 2) return;
    const rest = letters > name.length + 6 ? ` ${shortened(trace.about(row).text)}` : '';
    const text = (name + rest).length > letters ? `${(name + rest).slice(0, letters - 1)}…` : name + rest;
    pen.fillStyle = this.colour.text;
    pen.fillText(text, x, y - 2.5);
  }

  // What is selected, what was found, what failed.
  drawMarks(first, last) {
    const { trace, pen } = this;
    const ring = (row, colour, radius) => {
      const y = this.y(row);
      if (y < 0) return;
      pen.strokeStyle = colour;
      pen.lineWidth = 2;
      pen.beginPath();
      pen.arc(this.x(row), y, radius, 0, 7);
      pen.stroke();
    };
    if (this.matches.size && last - first <= MANY) {
      this.order.slice(first, last).filter((row) => this.matches.has(row)).forEach((row) => ring(row, this.colour.match, 6));
    }
    if (trace.violated >= 0) this.drawViolation();
    if (this.selected < 0) return;
    const x = this.x(this.selected);
    pen.strokeStyle = this.colour.accent;
    pen.lineWidth = 1;
    pen.setLineDash([3, 3]);
    pen.beginPath();
    pen.moveTo(x, 0);
    pen.lineTo(x, this.lanes.height);
    pen.stroke();
    pen.setLineDash([]);
    ring(this.selected, this.colour.accent, 8);
    const other = trace.other[this.selected];
    if (other >= 0 && this.y(other) >= 0 && this.y(this.selected) >= 0) {
      pen.lineWidth = 2.5;
      pen.beginPath();
      pen.moveTo(x, this.y(this.selected));
      pen.lineTo(this.x(other), this.y(other));
      pen.stroke();
    }
  }

  drawViolation() {
    const { pen, trace } = this;
    const x = this.x(trace.violated);
    if (x < LABELS || x > this.canvas.clientWidth) return;
    pen.fillStyle = this.colour.bad;
    pen.fillRect(x - 1, 0, 2, this.lanes.height);
  }

  // What has failed, above everything else.
  drawFlag() {
    const { pen, trace } = this;
    const x = this.x(trace.violated);
    if (x < LABELS || x > this.canvas.clientWidth) return;
    pen.font = 'bold 11px system-ui, sans-serif';
    const text = `✗ ${trace.name(trace.violated)}`;
    const width = pen.measureText(text).width + 10;
    const left = x + width > this.canvas.clientWidth ? x - width + 1 : x - 1;
    pen.fillStyle = this.colour.bad;
    pen.fillRect(left, 2, width, AXIS - 2);
    pen.fillStyle = this.colour.back;
    pen.fillText(text, left + 5, 15);
  }

  drawNames() {
    const { pen } = this;
    pen.fillStyle = this.colour.back;
    pen.fillRect(0, 0, LABELS - 1, this.lanes.height + this.canvas.clientHeight);
    for (const lane of this.lanes.list) {
      const [y, isPinned] = [lane.y, lane.ids.includes(this.pinned)];
      if (isPinned) {
        pen.fillStyle = this.colour.accent;
        pen.fillRect(0, y - this.lanes.each / 2, 3, this.lanes.each);
      }
      pen.fillStyle = this.colour.text;
      pen.font = 'bold 12px system-ui, sans-serif';
      if (lane.starts) pen.fillText(lane.title, 8, y + 4);
      const note = this.lanes.apart ? lane.place.role : this.standing(lane);
      pen.font = '11px system-ui, sans-serif';
      pen.fillStyle = isPinned || note === 'leads' ? this.colour.accent : this.colour.faint;
      pen.textAlign = 'right';
      pen.fillText(note, LABELS - 8, y + 4);
      pen.textAlign = 'left';
    }
    pen.fillStyle = this.colour.line;
    pen.fillRect(LABELS - 1, 0, 1, this.lanes.height + this.canvas.clientHeight);
  }

  drawAxis(width, first, last) {
    const { pen, trace, order } = this;
    pen.fillStyle = this.colour.back;
    pen.fillRect(0, 0, width, AXIS);
    pen.fillStyle = this.colour.faint;
    pen.font = '10px ui-monospace, monospace';
    pen.fillText('seconds', 8, 14);
    let free = LABELS;
    for (let index = first; index < last; index++) {
      const x = this.x(order[index]);
      if (x < free) {
        index = Math.max(index, this.indexAt(this.left + (free - LABELS) / this.zoom) - 1);
        continue;
      }
      pen.fillRect(x, AXIS - 4, 1, 4);
      pen.fillText(shortTime(trace.at[order[index]]), x + 3, 14);
      free = x + 100;
    }
    pen.fillStyle = this.colour.line;
    pen.fillRect(0, AXIS - 1, width, 1);
  }

  drawOverview() {
    const { overviewPen: pen, overview, trace, order } = this;
    const [width, height] = [overview.clientWidth, overview.clientHeight];
    const x = (position) => (position / Math.max(this.end, 1)) * width;
    if (this.isOverviewOld) {
      this.isOverviewOld = false;
      this.background = this.drawBackground(x, width, height);
    }
    pen.drawImage(this.background, 0, 0, width, height);
    pen.strokeStyle = this.colour.accent;
    pen.lineWidth = 2;
    pen.strokeRect(x(this.left) + 1, 1, Math.max(x(this.width / this.zoom) - 2, 4), height - 2);
  }

  // How much happens when, with what came from outside above it.
  drawBackground(x, width, height) {
    const { trace, order } = this;
    const image = new OffscreenCanvas(this.overview.width, this.overview.height);
    const pen = image.getContext('2d');
    pen.scale(image.width / width, image.height / height);
    const counts = new Float64Array(Math.ceil(width) + 1);
    const faults = new Set();
    for (const row of order) {
      const column = Math.floor(x(this.position[row]));
      counts[column]++;
      if (trace.family[row] === 'fault') faults.add(column);
    }
    const most = counts.reduce((a, b) => Math.max(a, b), 1);
    pen.fillStyle = this.colour.band;
    pen.fillRect(0, 0, width, height);
    pen.fillStyle = this.colour.paxos;
    counts.forEach((count, column) => {
      const bar = (count / most) * (height - 10);
      pen.fillRect(column, height - bar, 1, bar);
    });
    pen.fillStyle = this.colour.fault;
    faults.forEach((column) => pen.fillRect(column, 0, 1.5, 6));
    if (trace.violated >= 0) {
      pen.fillStyle = this.colour.bad;
      pen.fillRect(Math.min(x(this.position[trace.violated]) - 1, width - 3), 0, 3, height);
    }
    return image;
  }
}

// Sent: open circle; arrived: full; from outside: triangle; anything else: square.
function shape(path, sort, x, y, size) {
  if (sort === 'sent' || sort === 'arrived' || sort === 'handed') {
    path.moveTo(x + size, y);
    path.arc(x, y, size, 0, 7);
  } else if (sort === 'lost') {
    path.moveTo(x - size, y - size); path.lineTo(x + size, y + size);
    path.moveTo(x - size, y + size); path.lineTo(x + size, y - size);
  } else if (['fault', 'down', 'up', 'violated'].includes(sort)) {
    path.moveTo(x, y - size * 1.4);
    path.lineTo(x + size * 1.3, y + size);
    path.lineTo(x - size * 1.3, y + size);
    path.closePath();
  } else {
    path.rect(x - size * 0.8, y - size * 0.8, size * 1.6, size * 1.6);
  }
}
