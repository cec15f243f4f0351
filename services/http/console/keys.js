// The list of keys, and a key with its value. Both are arbitrary bytes, which are shown as text only if they are UTF-8.

import { Pages, Resource, bytesOf, path, request, rowsOf, session, withQuery } from './api.js';
import { isOperator } from './cluster.js';
import { h } from './dom.js';
import { filters, input, query, select } from './filter.js';
import { bytes, count, list, plural, zone } from './format.js';
import { download, expiry, listed, shown } from './resources.js';
import { card, choice, empty, facts, heading, table } from './ui.js';

/** A row of the list shows this many characters of a key or a value. */
const PREVIEW = 120;
/** A key's page shows this many bytes of its value. A whole one could fill thousands of lines. */
const SHOWN = 4096;
const BYTES_PER_LINE = 16;
const NOTATIONS = [['text', 'Text'], ['hex', 'Hexadecimal']];

const utf8 = text => new TextEncoder().encode(text);
const toHex = (data, separator = '') => Array.from(data, byte => byte.toString(16).padStart(2, '0')).join(separator);
const fromHex = digits => Uint8Array.from({ length: digits.length / 2 }, (_, at) => parseInt(digits.slice(2 * at, 2 * at + 2), 16));

/** The text that the bytes encode, if any. If they are `isCut` from more, an incomplete last character is left out. */
function textOf(data, isCut = false) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(data, { stream: isCut });
  } catch {
    return undefined;
  }
}

/** A key of spaces would make an invisible link, so it has no name either. */
const nameOf = key => (textOf(key)?.trim() ? textOf(key) : undefined);

const hrefOf = key => (nameOf(key) ? path`#/keys/${nameOf(key)}` : `#/keys/hex/${toHex(key)}`);

const hexTag = () => h('span.tag', 'hex');

/** The beginning of a key or a value: of its `text`, or else of its hexadecimal digits. */
function preview(data, text) {
  const whole = text ?? toHex(data.subarray(0, PREVIEW), ' ');
  return h('bdi', whole.length > PREVIEW ? `${whole.slice(0, PREVIEW).toWellFormed()}…` : whole);
}

/** The parts before the first `/` of the keys that the user may read, or nothing if it may read all. */
function readableParts() {
  const { permissions, keys } = session.user;
  if (!permissions.includes('read')) return [];
  return isOperator() ? undefined : keys;
}

function withoutRights(title) {
  const parts = readableParts();
  const own = parts?.length > 0 ? `Your user may only read keys whose part before the first / is ${list(parts, 'disjunction')}. ` : '';
  return empty('key', title, `${own}An admin can grant ${own ? 'more' : 'them'} in the access list: see \`drachma help access\``);
}

async function keyRows(target, options) {
  const page = await rowsOf(target, options);
  const decoded = row => {
    const decode = row.hex ? fromHex : utf8;
    return { ...row, key: decode(row.key), value: decode(row.value) };
  };
  return { ...page, data: page.data.map(decoded) };
}

function keyTable(rows) {
  const key = it => [!nameOf(it.key) && hexTag(), h('a.name', { href: hrefOf(it.key) }, preview(it.key, nameOf(it.key)))];
  const value = it => {
    if (it.value.length === 0) return h('p.muted', 'empty');
    const text = textOf(it.value);
    return h('p.clipped', text === undefined && hexTag(), h('code', preview(it.value, text)));
  };
  return table([
    ['Key', key, 'lead'],
    ['Value', value, 'rest'],
    ['Size', it => bytes(it.value.length), 'number sum'],
    ['Revision', it => h('code.muted', it.revision), 'number'],
    [`Expires (${zone})`, it => expiry(it.expires_at), 'tight sub'],
  ], rows, { kind: 'brief keys' });
}

export function keys() {
  const mayRead = readableParts()?.length !== 0;
  const pages = new Pages(() => mayRead && withQuery('/keys', { prefix: query().prefix, hex: query().notation === 'hex' }), keyRows);
  const rows = () => {
    if (pages.problem?.status === 403) return withoutRights('You may not read these keys');
    const nothing = query().prefix
      ? empty('search', 'No keys have this prefix', 'A prefix is case-sensitive.')
      : empty('key', 'No keys yet', 'Keys hold small values, such as settings, counters and locks. Write one with `drachma kv put greeting hello`');
    return listed(pages, keyTable, nothing);
  };
  const draw = () => {
    const parts = readableParts();
    return [
      heading({ title: 'Keys', resources: [pages] }),
      mayRead && filters('Filters', input('Prefix', 'prefix', { type: 'search', placeholder: 'Any' }), select('Written as', 'notation', NOTATIONS)),
      card({ title: 'Keys', note: mayRead && `in byte order${parts ? `; you may read those of ${list(parts)}` : ''}` },
        mayRead ? rows() : withoutRights('You may not read any keys')),
    ];
  };
  return { title: 'Keys', resources: [pages], draw };
}

async function readKey(target, options) {
  const response = await request(target, options);
  // A proxy that compresses the value may make its ETag weak.
  const revision = /\d+/.exec(response.headers.get('ETag'))?.[0];
  return { value: await bytesOf(response), revision, expires_at: response.headers.get('Drachma-Expires') };
}

/** Lines of an offset, hexadecimal digits and the printable characters of ASCII. */
function hexDump(data) {
  const lines = [];
  for (let offset = 0; offset < data.length; offset += BYTES_PER_LINE) {
    const line = data.subarray(offset, offset + BYTES_PER_LINE);
    const ascii = String.fromCharCode(...line).replace(/[^ -~]/g, '.');
    lines.push(`${offset.toString(16).padStart(4, '0')}  ${toHex(line, ' ').padEnd(3 * BYTES_PER_LINE)} ${ascii}`);
  }
  return lines.join('\n');
}

/** The page of the key with these bytes. */
function keyPage(key) {
  const title = nameOf(key) ?? toHex(key, ' ');
  // As text, the keys `.` and `..` would vanish from the path.
  const resource = new Resource(`/keys/${toHex(key)}?hex=true`, readKey);
  // With this type, the browser never runs the value as a page of the console's origin.
  const file = download(async () => new Blob([resource.data.value], { type: 'application/octet-stream' }));
  let notation = 'text';

  const valueCard = ({ value }) => {
    if (value.length === 0) return card({ title: 'Value' }, h('p.nothing', 'Empty.'));
    const [isText, isCut, start] = [textOf(value) !== undefined, value.length > SHOWN, value.subarray(0, SHOWN)];
    const tools = [isText && choice('Notation', NOTATIONS, notation, chosen => (notation = chosen)), file.button('value.bin', 'Download')];
    return card({ title: 'Value', note: !isText && 'not UTF-8', tools },
      file.failure(),
      isText && notation === 'text' ? h('pre.content', textOf(start, isCut)) : h('pre.content.dump', { tabindex: 0 }, hexDump(start)),
      isCut && h('footer.muted', `The first ${count(SHOWN)} of ${count(value.length)} bytes. The download has them all.`));
  };
  const details = it => card({ title: 'Details' }, facts([
    ['Revision', h('code', it.revision)],
    [`Expires (${zone})`, expiry(it.expires_at)],
    ['Size', plural(it.value.length, 'byte')],
  ]));
  const body = () => {
    const { status } = resource.problem ?? {};
    if (status === 403) return card({ title: 'Key' }, withoutRights('You may not read this key'));
    if (status === 404) return card({ title: 'Key' }, empty('key', 'No such key', 'It was never written, was deleted, or has expired.'));
    return shown(resource, it => [details(it), valueCard(it)]);
  };
  const draw = () => [heading({ title, trail: [['Keys', '#/keys']], beside: !nameOf(key) && hexTag(), resources: [resource] }), body()];
  return { title, resources: [resource], draw };
}

export const textKey = text => keyPage(utf8(text));

export const hexKey = digits => keyPage(fromHex(digits));
