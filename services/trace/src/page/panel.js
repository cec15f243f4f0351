'use strict';
// What is said about the selected event, and the state of its role.

function element(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  Object.entries(attributes).forEach(([name, value]) => {
    if (typeof value === 'function') made.addEventListener(name, value); else made.setAttribute(name, value);
  });
  made.append(...children);
  return made;
}

// Text as Rust prints it for debugging (`Accept { slot: Slot(2), entry: b"..." }`), taken apart: a text, or a name with
// fields. Numbers in a type of their own are numbers, and bytes are how many.
class Debugged {
  constructor(text) { this.text = text; this.at = 0; }

  static read(text) { return text ? new Debugged(text).value() : ''; }

  take(pattern) {
    pattern.lastIndex = this.at;
    const found = pattern.exec(this.text)?.[0] ?? '';
    this.at += found.length;
    return found;
  }

  value() {
    const name = this.take(/\s*[^\s{}()[\],"]*/y).trim();
    const next = this.text[this.at];
    if (next === '"') {
      const string = this.take(/"(?:[^"\\]|\\[^])*"/y) || this.take(/[^]*/y);
      return name === 'b' ? `${string.replace(/\\x..|\\./g, '.').length - 2} bytes` : string;
    }
    if (next === '(') return this.simple(name, this.fields(')'));
    if (next === '[') return { name, fields: this.fields(']') };
    if (next === '{' || this.text.startsWith(' {', this.at)) return this.simple(name, this.fields('}'));
    return name + this.take(/[^{}()[\],"]*/y).trimEnd();
  }

  fields(end) {
    this.take(/\s*[([{]/y);
    const fields = [];
    while (this.at < this.text.length) {
      this.take(/[\s,]*/y);
      if (this.text[this.at] === end) break;
      const [from, name] = [this.at, this.take(/[\w ]+: /y)];
      fields.push([name.slice(0, -2), this.value()]);
      if (this.at === from) this.at++;
    }
    this.at++;
    return fields;
  }

  simple(name, fields) {
    const known = Object.fromEntries(fields);
    if (name === 'Ballot') return `${known.round}.${known.replica}`;
    const only = fields.length === 1 && fields[0][0] === '' ? fields[0][1] : undefined;
    const prefix = { NodeId: 'n', GroupId: 'g', ReplicaId: 'r', Some: '' }[name];
    if (typeof only === 'string' && /^\w+$/.test(only)) return prefix === undefined && !/^[A-Z]\w*(Id|Slot|ot|Span|Time|Token|Epoch)$/.test(name) ? `${name} ${only}` : (prefix ?? '') + only;
    // A wrapper says nothing that what is in it does not say.
    if (only !== undefined) return typeof only === 'string' ? `${name} ${only}` : { name: only.name || name, fields: only.fields };
    return { name, fields };
  }
}

const MANY_FIELDS = 40;

function tree(value) {
  if (typeof value === 'string') return element('span', { class: 'value' }, value);
  const list = element('dl', { class: 'fields' });
  value.fields.slice(0, MANY_FIELDS).forEach(([name, field], index) => {
    const isNested = typeof field !== 'string';
    const title = [name || String(index), isNested && field.name ? field.name : ''].filter(Boolean).join(': ');
    const isEmpty = isNested && !field.fields.length;
    list.append(element('dt', {}, title.replaceAll('_', ' ')), element('dd', isNested && !isEmpty ? { class: 'nested' } : {}, isEmpty ? '–' : tree(field)));
  });
  if (value.fields.length > MANY_FIELDS) list.append(element('dt', {}, `and ${value.fields.length - MANY_FIELDS} more`));
  return list;
}

// Text with less of the code's own notation, and with ids that are cut: they are alike at their beginnings, and their ends
// tell them apart.
function shortened(text) {
  const plain = text.replace(/Ballot \{ round: (\d+), replica: ReplicaId\((\d+)\) \}/g, '$1.r$2')
    .replace(/Attempt \{ ballot: ([\d.r]+), number: (\d+) \}/g, '$1#$2').replace(/\b[A-Z]\w+\((\d+)\)/g, '$1');
  return plain.replace(/\b[0-9a-f]{20,32}\b/g, (id) => `…${id.slice(-8)}`);
}

const WORDS = {
  sent: 'sent', arrived: 'arrived', lost: 'lost', handed: 'handed over', happened: '', fault: 'from outside', down: 'down',
  up: 'up', violated: 'check failed',
};

class Panel {
  constructor(trace, diagram, choose) {
    Object.assign(this, { trace, diagram, choose });
  }

  show(row) {
    this.showEvent(row);
    this.showState(row);
    this.showAround(row);
  }

  link(row, text) {
    return element('button', { class: 'link', click: () => this.choose.row(row) }, text);
  }

  showEvent(row) {
    const { trace } = this;
    const [at, sort, , , to, , ownText] = trace.rows[row];
    const [where, name] = [trace.where(row), trace.name(row)];
    const { text, parts, txns, detail } = trace.about(row);
    const box = document.getElementById('event');
    box.replaceChildren(element('h2', {}, element('i', { class: `dot ${sort === 'violated' || sort === 'lost' ? 'bad' : trace.family[row]}` }), name, ' ', element('small', {}, WORDS[sort])));
    const facts = element('dl', { class: 'facts' });
    const fact = (key, ...value) => facts.append(element('dt', {}, key), element('dd', {}, ...value));
    fact('time', `${shortTime(at)} s`);
    if (where) fact(to ? 'from' : 'at', where);
    if (to) fact('to', to);
    this.tellOtherEnd(row, fact);
    if (sort === 'lost' && !to) fact('lost', element('b', { class: 'bad' }, ownText));
    if (text) fact('about', element('span', { title: text }, shortened(text)));
    if (txns.length) fact(txns.length > 1 ? 'transactions' : 'transaction', ...txns.slice(0, 12).map((txn) => element('button', { class: 'pill', title: `only ${txn}`, click: () => this.choose.txn(txn) }, shortened(txn))), txns.length > 12 ? ` and ${txns.length - 12} more` : '');
    box.append(facts);
    if (parts.length) box.append(element('ol', { class: 'parts' }, ...parts.map((part) => element('li', { title: part }, shortened(part)))));
    if (detail) {
      const all = Debugged.read(detail);
      box.append(element('details', {}, element('summary', {}, 'all fields'), tree(all)));
      box.lastChild.open = this.isOpen ?? false;
      box.lastChild.addEventListener('toggle', (event) => { this.isOpen = event.target.open; });
    }
  }

  tellOtherEnd(row, fact) {
    const { trace } = this;
    const [sort, other] = [trace.sort(row), trace.other[row]];
    if (trace.isSending(row) && other < 0) return fact('arrives', trace.isLost(row) ? element('b', { class: 'bad' }, 'never: lost at once') : 'not before the trace ends');
    if (other < 0) return sort === 'arrived' ? fact('sent', 'before the part that was kept') : undefined;
    const took = `${Math.abs(trace.at[row] - trace.at[other])} µs`;
    if (sort === 'sent' && trace.sort(other) === 'lost') return fact('arrives', element('b', { class: 'bad' }, 'never: '), this.link(other, `${trace.rows[other][6]}, after ${took}`));
    if (sort === 'sent') return fact('arrives', this.link(other, `after ${took}`));
    const from = trace.rows[other];
    return fact('sent', `by ${from[2]} `, this.link(other, `${took} before`));
  }

  showState(row) {
    const { trace, diagram } = this;
    const box = document.getElementById('state');
    const place = diagram.pinned >= 0 ? diagram.pinned : this.roleOf(row);
    box.replaceChildren();
    if (place < 0) return;
    const { now, before } = trace.stateAt(place, row);
    const isPinned = diagram.pinned >= 0;
    box.append(element('h2', {}, trace.places[place].name, ' ', element('small', {}, isPinned ? 'kept in view' : 'after this'), element('button', { class: 'link', click: () => this.choose.pin(isPinned ? -1 : place) }, isPinned ? 'let go' : 'keep')));
    if (!now) return box.append(element('p', { class: 'faint' }, 'Its state is not known yet.'));
    const fields = (state) => new Map(state.split('\n\n').map((line) => line.split('\t')));
    const old = now.from === row && before ? fields(before.state) : null;
    const list = element('dl', { class: 'facts' });
    fields(now.state).forEach((value, name) => {
      const was = old?.get(name);
      const isNew = old && was !== value;
      const shown = [element('span', { title: value }, shortened(value))];
      if (isNew && was !== undefined && !value.includes('\n')) shown.unshift(element('del', {}, shortened(was.split('\n')[0])), ' ');
      list.append(element('dt', {}, name), element('dd', { class: `${isNew ? 'changed' : ''} ${value.includes('\n') || value.length > 60 ? 'wide' : ''}` }, ...shown));
    });
    box.append(list);
  }

  // The role that an event happens to; of what happens to a node or a client, the role that it comes from or goes to.
  roleOf(row) {
    const { trace } = this;
    const ends = [trace.place[row], trace.to[row], trace.other[row] >= 0 ? trace.place[trace.other[row]] : -1];
    return ends.find((place) => place >= 0 && trace.states.has(place)) ?? -1;
  }

  showAround(row) {
    const { trace, diagram } = this;
    const { order } = diagram;
    const at = firstFrom(order.length, (index) => order[index] < row);
    const box = document.getElementById('around');
    const lines = Array.from(order.slice(Math.max(0, at - 8), at + 12)).map((near) => {
      const { text } = trace.about(near);
      const arrow = { sent: '→', arrived: '←', lost: '✗', handed: '↳' }[trace.sort(near)] ?? '·';
      return element('li', { class: `${near === row ? 'here' : ''} ${trace.sort(near) === 'violated' ? 'bad' : ''}`, title: text, click: () => this.choose.row(near) },
        element('span', { class: 'where' }, trace.where(near)), element('i', { class: `dot ${trace.family[near]}` }), `${arrow} ${trace.name(near)} `, element('span', { class: 'faint' }, shortened(text)));
    });
    box.replaceChildren(element('h2', {}, 'Around it'), element('ol', {}, ...lines));
  }
}
