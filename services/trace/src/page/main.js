'use strict';
// Filters, search, keys; and the beginning.

const byId = (id) => document.getElementById(id);

class Viewer {
  constructor(trace) {
    this.trace = trace;
    this.diagram = new Diagram(trace, byId('lanes'), byId('overview'));
    this.panel = new Panel(trace, this.diagram, {
      row: (row) => this.select(row), txn: (txn) => this.onlyTxn(txn), pin: (place) => this.pin(place),
    });
    const has = (value) => value;
    const unique = (values) => [...new Set(values)].filter(has);
    const groups = unique(trace.places.map((place) => place.group)).sort((a, b) => number(a) - number(b));
    const roles = unique(trace.places.map((place) => place.role)).sort((a, b) => ROLES.indexOf(a) - ROLES.indexOf(b));
    const families = Object.keys(FAMILIES).filter((family) => trace.family.includes(family));
    this.off = { groups: new Set(), roles: new Set(), families: new Set(), kinds: new Set() };
    this.all = { groups, roles, families, kinds: trace.kinds };
    // What goes on all the time hides the rest.
    if (trace.count > 200) ['routine', 'local', 'disk'].forEach((family) => this.off.families.add(family));
    this.txn = '';
    this.showHead();
    this.makeChips();
    this.listen();
    this.diagram.resize();
    this.filter();
    this.begin();
  }

  showHead() {
    const { head, violated } = this.trace;
    byId('title').textContent = head.title;
    byId('facts').append(...head.facts.map(([name, value]) => element('span', {}, element('span', { class: 'faint' }, `${name} `), element('code', {}, value))));
    const [name, text, isBad] = head.verdict;
    byId('verdict').hidden = false;
    byId('verdict').classList.toggle('bad', isBad);
    byId('verdict-name').textContent = name;
    byId('verdict-text').textContent = shortened(text);
    byId('to-verdict').hidden = violated < 0;
    byId('left-out').hidden = !head.note;
    byId('left-out').textContent = head.note;
  }

  makeChips() {
    const label = { families: (name) => FAMILIES[name] };
    for (const dimension of ['groups', 'roles', 'families']) {
      const chips = this.all[dimension].map((name) => element('button', {
        'data-name': name, class: dimension === 'families' ? `chip ${name}` : 'chip', title: 'Alt and click: only this',
        click: (event) => this.toggle(dimension, name, event.altKey),
      }, (label[dimension] ?? String)(name)));
      byId(dimension).replaceChildren(...chips);
    }
    const counts = new Map();
    this.trace.kind.forEach((kind) => kind >= 0 && counts.set(kind, (counts.get(kind) ?? 0) + 1));
    const kinds = this.trace.kinds.map((name, kind) => ({ name, count: counts.get(kind) ?? 0 })).filter(({ count }) => count);
    kinds.sort((a, b) => b.count - a.count);
    byId('kinds-list').replaceChildren(...kinds.map(({ name, count }) => element('button', {
      'data-name': name, class: 'chip', title: 'Alt and click: only this', click: (event) => this.toggle('kinds', name, event.altKey),
    }, name, ' ', element('small', {}, String(count)))));
    byId('legend').replaceChildren(...Object.entries(FAMILIES).map(([name, text]) => element('p', {}, element('i', { class: `dot ${name}` }), text)),
      element('p', {}, '○ sent  ● arrived  ■ happened  ▲ from outside  ✗ lost'), element('p', {}, element('i', { class: 'swatch' }), 'the node is down'));
  }

  toggle(dimension, name, alone) {
    const off = this.off[dimension];
    const others = this.all[dimension].filter((other) => other !== name);
    if (!alone) {
      if (!off.delete(name)) off.add(name);
    } else if (!off.has(name) && others.every((other) => off.has(other))) {
      off.clear();
    } else {
      off.delete(name);
      others.forEach((other) => off.add(other));
    }
    this.filter();
  }

  isPlaceShown(place) {
    const groups = place.group ? [place.group] : this.groupsOf(place.node);
    const isGroupShown = !groups.length || groups.some((group) => !this.off.groups.has(group));
    return isGroupShown && (!place.role || !this.off.roles.has(place.role));
  }

  groupsOf(node) {
    this.hosted ??= Map.groupBy(this.trace.places.filter((place) => place.group), (place) => place.node);
    return (this.hosted.get(node) ?? []).map((place) => place.group);
  }

  // Shows what passes the filters; what failed, and what led to it, always.
  filter() {
    const { trace, off, diagram } = this;
    const places = trace.places.map((place) => this.isPlaceShown(place));
    const kinds = trace.kinds.map((kind) => !off.kinds.has(kind));
    const ofTxn = this.txn ? trace.rowsOf(this.txn) : null;
    const isShown = (row) => {
      if (trace.kind[row] < 0) return false;
      if (row === trace.violated || row === this.culprit()) return true;
      if (ofTxn) return ofTxn.has(row) && places[trace.place[row]];
      return places[trace.place[row]] && kinds[trace.kind[row]] && !off.families.has(trace.family[row]);
    };
    const order = [];
    for (let row = 0; row < trace.count; row++) if (isShown(row)) order.push(row);
    const [anchor, x] = [diagram.selected, diagram.selected >= 0 ? diagram.x(diagram.selected) : 0];
    diagram.show(Int32Array.from(order), (place) => this.isPlaceShown(place));
    if (anchor >= 0) diagram.left = diagram.position[anchor] - (x - LABELS) / diagram.zoom;
    for (const dimension of ['groups', 'roles', 'families', 'kinds']) {
      const box = dimension === 'kinds' ? byId('kinds-list') : byId(dimension);
      for (const chip of box.children) chip.classList.toggle('off', off[dimension].has(chip.dataset.name));
    }
    byId('txn').hidden = !this.txn;
    byId('txn-name').textContent = `transaction ${shortened(this.txn)}`;
    if (anchor >= 0) this.panel.show(anchor);
    diagram.due();
  }

  // The last thing that happened before the check failed.
  culprit() {
    const { trace } = this;
    if (this.found === undefined) {
      this.found = trace.violated - 1;
      while (this.found >= 0 && trace.kind[this.found] < 0) this.found--;
    }
    return this.found;
  }

  onlyTxn(txn) {
    this.txn = this.txn === txn ? '' : txn;
    this.filter();
    const { diagram } = this;
    if (this.txn && diagram.order.length) {
      diagram.zoom = Math.min(60, diagram.width / (diagram.end + 3));
      diagram.reveal(diagram.selected >= 0 ? diagram.selected : diagram.order[0]);
    }
  }

  pin(place) {
    this.diagram.pinned = this.diagram.pinned === place ? -1 : place;
    if (this.diagram.selected >= 0) this.panel.showState(this.diagram.selected);
    this.diagram.due();
  }

  select(row, share) {
    if (row === undefined || row < 0) return;
    this.diagram.selected = row;
    this.diagram.reveal(row, share);
    this.panel.show(row);
  }

  // The next of those that are shown, or that are shown and as wanted.
  step(by, isWanted = () => true) {
    const { order, selected } = this.diagram;
    let index = firstFrom(order.length, (at) => order[at] < selected);
    if (by > 0 && order[index] !== selected) index--;
    for (index += by; index >= 0 && index < order.length; index += by) {
      if (isWanted(order[index])) return this.select(order[index]);
    }
    return undefined;
  }

  search(text) {
    const { trace, diagram } = this;
    const wanted = text.trim().toLowerCase();
    const isMatch = (row) => wanted && trace.kind[row] >= 0 && trace.text(row).includes(wanted);
    diagram.matches = new Set(diagram.order.filter(isMatch));
    byId('matches').textContent = wanted ? `${diagram.matches.size} found` : '';
    diagram.due();
  }

  nextMatch(by) {
    const { matches, selected } = this.diagram;
    this.step(by, (row) => matches.has(row));
    // From the end on to the beginning.
    if (this.diagram.selected === selected && matches.size) this.select(by > 0 ? Math.min(...matches) : Math.max(...matches));
  }

  toVerdict() {
    const { trace, diagram } = this;
    if (trace.violated < 0) return;
    diagram.zoom = Math.max(diagram.zoom, 24);
    this.select(trace.violated);
    diagram.reveal(trace.violated, 0.75, true);
  }

  takeBack() {
    this.txn = '';
    byId('search').value = '';
    this.search('');
    Object.entries(this.off).forEach(([dimension, off]) => dimension !== 'families' && off.clear());
    this.filter();
  }

  // Where it went wrong is in view, or the end.
  begin() {
    const { trace, diagram } = this;
    if (trace.violated >= 0) {
      // The state beside it is that of the role that did the last thing.
      return this.toVerdict();
    }
    if (trace.count <= 200) diagram.zoomToAll();
    return this.select(diagram.order.at(trace.count <= 200 ? 0 : -1), 0.8);
  }

  listen() {
    const { diagram, trace } = this;
    const keys = {
      ArrowLeft: () => this.step(-1), ArrowRight: () => this.step(1),
      ArrowUp: () => this.step(-1, (row) => trace.place[row] === trace.place[diagram.selected]),
      ArrowDown: () => this.step(1, (row) => trace.place[row] === trace.place[diagram.selected]),
      Enter: () => this.select(trace.other[diagram.selected]), e: () => this.toVerdict(),
      f: () => (this.txn ? this.onlyTxn(this.txn) : trace.about(diagram.selected).txns.slice(0, 1).forEach((txn) => this.onlyTxn(txn))),
      '+': () => diagram.zoomBy(1.5), '=': () => diagram.zoomBy(1.5), '-': () => diagram.zoomBy(1 / 1.5), 0: () => diagram.zoomToAll(),
      t: () => this.switchScale(), r: () => this.switchLanes(), '/': () => byId('search').focus(), '?': () => byId('help').showModal(), Escape: () => this.takeBack(),
    };
    window.addEventListener('keydown', (event) => {
      const isTyping = event.target === byId('search');
      if (event.ctrlKey || event.metaKey || event.altKey || byId('help').open) return;
      if (isTyping && event.key === 'Enter') return void this.nextMatch(event.shiftKey ? -1 : 1);
      if (isTyping && event.key !== 'Escape') return;
      if (event.key === 'Enter' && event.target.tagName === 'BUTTON') return;
      if (!keys[event.key]) return;
      event.preventDefault();
      document.activeElement.blur();
      keys[event.key]();
    });
    const click = { in: '+', out: '-', all: 0, scale: 't', apart: 'r', 'to-verdict': 'e', 'help-button': '?' };
    Object.entries(click).forEach(([id, key]) => byId(id).addEventListener('click', keys[key]));
    byId('txn-off').addEventListener('click', () => this.onlyTxn(this.txn));
    byId('search').addEventListener('input', (event) => this.search(event.target.value));
    byId('theme').addEventListener('click', () => this.switchTheme());
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => this.repaint());
    new ResizeObserver(() => { diagram.resize(); if (diagram.order) this.filter(); }).observe(diagram.canvas);
    this.switchScale(true);
    this.switchLanes(false);
    this.listenToMouse();
  }

  switchScale(evenly = !this.diagram.evenly) {
    const { diagram } = this;
    diagram.evenly = evenly;
    byId('scale').textContent = evenly ? 'even steps' : 'true time';
    if (!diagram.order) return;
    const x = diagram.x(diagram.selected);
    diagram.placeRows();
    diagram.left = diagram.position[diagram.selected] - (x - LABELS) / diagram.zoom;
    diagram.due();
  }

  switchLanes(apart = !this.diagram.lanes.apart) {
    this.diagram.lanes.apart = apart;
    byId('apart').textContent = apart ? 'by role' : 'by replica';
    if (this.diagram.order) this.filter();
  }

  switchTheme() {
    const root = document.documentElement;
    const isDark = (root.dataset.theme ?? (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light')) === 'dark';
    root.dataset.theme = isDark ? 'light' : 'dark';
    this.repaint();
  }

  repaint() {
    this.diagram.readColours();
    this.diagram.due();
  }

  listenToMouse() {
    const { diagram } = this;
    const { canvas, overview } = diagram;
    let [drag, moved] = [null, 0];
    const point = (event) => [event.offsetX, event.offsetY];
    canvas.addEventListener('wheel', (event) => {
      event.preventDefault();
      const [x, y] = [event.deltaX, event.deltaY];
      if (event.shiftKey) return diagram.move(0, y || x);
      if (Math.abs(x) > Math.abs(y)) return diagram.move(x, 0);
      return diagram.zoomBy(Math.exp(-y / 400), event.offsetX);
    }, { passive: false });
    canvas.addEventListener('pointerdown', (event) => {
      [drag, moved] = [point(event), 0];
      canvas.setPointerCapture(event.pointerId);
    });
    canvas.addEventListener('pointermove', (event) => {
      const [x, y] = point(event);
      if (!drag) return this.hover(x, y);
      moved += Math.abs(x - drag[0]) + Math.abs(y - drag[1]);
      diagram.move(drag[0] - x, drag[1] - y);
      drag = [x, y];
      return undefined;
    });
    canvas.addEventListener('pointerup', (event) => {
      drag = null;
      if (moved > 4) return;
      const [x, y] = point(event);
      if (x < LABELS) this.pin(diagram.placeAt(y)); else this.select(diagram.rowAt(x, y));
    });
    const look = (event) => {
      if (!event.buttons) return;
      const position = (event.offsetX / overview.clientWidth) * diagram.end;
      diagram.left = position - diagram.width / diagram.zoom / 2;
      diagram.due();
    };
    overview.addEventListener('pointerdown', look);
    overview.addEventListener('pointermove', look);
  }

  hover(x, y) {
    const { diagram, trace } = this;
    const row = x < LABELS ? -1 : diagram.rowAt(x, y);
    diagram.canvas.style.cursor = row >= 0 || x < LABELS ? 'pointer' : 'grab';
    diagram.canvas.title = row < 0 ? '' : `${trace.name(row)} ${shortened(trace.about(row).text)}\n${trace.rows[row][2]}, ${shortTime(trace.at[row])} s`;
  }
}

async function open() {
  const head = JSON.parse(byId('head').textContent);
  const trace = new Trace(head, await inflate(byId('rows').textContent));
  byId('rows').remove();
  const viewer = new Viewer(trace);
  byId('loading').remove();
  return viewer;
}

// For tests and the curious: the viewer, once the trace is read.
const opened = open().catch((error) => {
  byId('loading').textContent = `The trace cannot be shown: ${error.message}`;
  throw error;
});
