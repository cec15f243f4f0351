// Finds whatever a word names, and the payments and accounts that have it as a text, as an amount, or as a part of either name or text.

import { LONG_WAIT, Pages, Resource, get, path, rowsOf, withQuery } from './api.js';
import { cluster } from './cluster.js';
import { h } from './dom.js';
import { amount, count, date, typedAmount, unique } from './format.js';
import { grossByLedger, paymentRows, paymentTable, textsOf, withStates } from './payments.js';
import { failure, hrefs, listed, loading, shown } from './resources.js';
import { card, empty, heading, icon } from './ui.js';

const NAME = /^~?[\w-][\w.:=@~-]*$/;
const TRANSACTION_NAME = /^[\w+/~{(-][\w.:=@+/~{}()-]*$/;
/** An account or an amount is looked for in this many ledgers. `LEDGER/NAME` reaches the others. */
const LEDGERS = 20;
/** The cluster indexes whole texts. Parts are looked for in this many of the latest transactions. */
const LATEST = 1000;
/** The most rows of each kind of similar thing. */
const SIMILAR = 10;

const ofAccount = it =>
  ({ icon: 'account', name: it.name, href: hrefs.account(it.ledger, it.name), text: `Account with ${amount(it.balance)} ${it.ledger}` });

/** A text as the cluster compares it: whatever its case, and however its accents are encoded. */
const caseless = text =>
  text.normalize('NFD').toLowerCase().toUpperCase().replaceAll('I\u0307', 'I').normalize();

const distinct = (items, key) => [...new Map(items.flat(Infinity).filter(Boolean).map(it => [it[key], it])).values()];

function inCluster(word) {
  const { shards = [], groups = [], nodes = [] } = cluster.report ?? {};
  const hit = (text, marked) => ({ icon: 'shards', name: word, href: path`#/shards/${marked}`, text });
  const groupOf = node => groups.find(group => group.replicas.some(replica => replica.node === node.id))?.id ?? node.id;
  return [
    ...shards.filter(it => it.id === word).map(it => hit(`Shard in ${it.group}`, it.id)),
    ...groups.filter(it => it.id === word).map(it => hit('Group', it.id)),
    ...nodes.filter(it => it.id === word).map(it => hit(`Node at ${it.address}, ${it.state}`, groupOf(it))),
  ];
}

/** Collects what makes results incomplete: a place that could not be searched must not look like one without a hit. */
function searcher(options) {
  const gaps = [];
  const ask = (target, read = get, more = {}) =>
    read(target, { ...options, ...more }).catch(problem => void ([400, 403, 404].includes(problem.status) || gaps.push(problem)));
  return { ask, gaps };
}

/** What has exactly this name, and the ledgers and the name with which to look for accounts. */
async function named(word, options) {
  const { ask, gaps } = searcher(options);
  const transaction = TRANSACTION_NAME.test(word) && ask(path`/transactions/${word}`);
  const { data = [], next } = (await ask('/ledgers')) ?? {};
  const [, only, name = word] = /^([\w-][\w.:=-]*)\/(.*)/.exec(word) ?? [];
  const ledgers = only ? [{ name: only }] : data.slice(0, LEDGERS);
  if (!only && (next || data.length > LEDGERS)) gaps.push({ status: 0, title: `Only ${LEDGERS} ledgers were searched`, detail: 'Name one, as in EUR/alice.' });
  const accounts = await Promise.all(ledgers.map(it => NAME.test(name) && ask(path`/ledgers/${it.name}/accounts/${name}`)));
  const [record, isInDoubt] = [await transaction, cluster.report?.in_doubt.data.some(it => it.named && it.id === word)];
  const hits = distinct([
    isInDoubt && { icon: 'clock', name: word, href: hrefs.transaction(word), text: 'Transaction in doubt' },
    record && { icon: 'payment', name: word, href: hrefs.transaction(word), text: `Transaction, ${record.outcome} on ${date(record.at, 'UTC')} UTC` },
    data.filter(it => it.name.toLowerCase() === word.toLowerCase()).map(it => ({ icon: 'ledger', name: it.name, href: hrefs.ledger(it.name), text: 'Ledger' })),
    accounts.map(it => it && ofAccount(it)),
    inCluster(word),
  ], 'href');
  return { hits, ledgers, zones: new Map(data.map(ledger => [ledger.name, ledger.time_zone])), name, gap: gaps[0] };
}

/** Accounts whose names begin or end with the word. One request at a time, because each is a pass over a ledger's names. */
async function similarAccounts({ ledgers, name }, options) {
  const [{ ask, gaps }, hits] = [searcher(options), []];
  const patterns = name.includes('*') ? [name] : NAME.test(name) ? [`*${name}`, `${name}*`] : [];
  for (const [ledger, match] of ledgers.flatMap(it => patterns.map(pattern => [it.name, pattern]))) {
    const { data = [], next } = (await ask(withQuery(path`/ledgers/${ledger}/accounts`, { order: 'name', match, limit: SIMILAR }))) ?? {};
    hits.push(...data.filter(it => it.name !== name).map(ofAccount));
    if (next) hits.push({ icon: 'ledger', name: match, href: hrefs.ledger(ledger, { view: 'accounts', match }), text: `More accounts in ${ledger}` });
  }
  return { hits: distinct(hits, 'href'), gap: gaps[0] };
}

/** The latest payments that contain the word, and those that have it as an amount, apart from the `exact` ones. */
async function similarPayments(word, { ledgers }, exact, options) {
  const { ask, gaps } = searcher(options);
  const parts = caseless(word).split(/\s+/).map(part => typedAmount(part));
  const contains = it => {
    const texts = caseless([it.id, ...textsOf(it), ...it.transfers.flatMap(leg => [leg.from, leg.to, leg.amount]), ...grossByLedger(it).flat()].join('\n'));
    return parts.every(part => texts.includes(part));
  };
  const latest = (await ask('/transactions?outcome=any', rowsOf, { limit: LATEST })) ?? { data: [] };
  const [found, more] = [latest.data.filter(contains), []];
  for (const { name: ledger, scale } of /^[\d,]+\.\d+$/.test(word) ? ledgers : []) {
    const chosen = { ledger, amount: typedAmount(word, scale) };
    const { data = [], next } = (await ask(withQuery('/transactions', { ...chosen, outcome: 'any', limit: SIMILAR }))) ?? {};
    found.push(...data);
    if (next) more.push(chosen);
  }
  const rows = distinct(found, 'id').filter(row => !exact.some(other => other.id === row.id)).sort((one, other) => other.at.localeCompare(one.at));
  return { similar: await withStates(rows.slice(0, SIMILAR), options), matches: rows.length, more, searched: latest.next && latest.data.length, gap: gaps[0] };
}

const hitList = hits => h('ul.hits', hits.map(it =>
  h('li', h('a', { href: it.href }, icon(it.icon), h('span', h('strong.name', it.name), h('span.muted', it.text))))));

const gapOf = ({ gap }) => gap && failure(gap, ' These results may be incomplete.');

export function search(word) {
  const names = new Resource(word, named);
  const texts = new Pages(withQuery('/transactions', { text: word, outcome: 'any' }), paymentRows);
  /** The page of the one thing with this name, unless the word also leads elsewhere. A payment's page has its relatives. */
  const answer = () => {
    const isOwn = it => [it.id, it.captures, it.releases, it.reverses].includes(word);
    const { hits, gap } = names.data ?? {};
    const isAll = texts.data?.data.every(isOwn) ?? texts.problem?.status === 403;
    return hits?.length === 1 && !gap && isAll && hits[0].href;
  };
  const isNeeded = () => names.data && (texts.data || texts.problem) && !answer() && word;
  let wasNeeded;
  const later = read => new Resource(() => (wasNeeded ||= isNeeded()), (_, options) => read({ ...options, wait: LONG_WAIT }));
  const accounts = later(options => similarAccounts(names.data, options));
  const payments = later(options => similarPayments(word, names.data, texts.data?.data ?? [], options));
  const resources = [names, texts, accounts, payments];

  const tableOf = rows => paymentTable(rows, { zoneOf: ledger => names.data?.zones.get(ledger) });
  const sharedZone = () => {
    const zones = unique([...(names.data?.zones.values() ?? [])]);
    return zones.length === 1 ? zones[0] : undefined;
  };

  const results = () => {
    if (answer() && !wasNeeded) location.replace(answer());
    if (!wasNeeded && !names.problem) return card({ title: 'Results' }, loading());
    const hits = [names, accounts].flatMap(it => it.data?.hits ?? []);
    const exact = texts.data?.data ?? [];
    const { similar = [], matches, more = [], searched } = payments.data ?? {};
    const among = searched ? `among the latest ${count(searched)} transactions` : undefined;
    const cards = [
      hits.length > 0 && card({ title: 'Names' }, hitList(hits)),
      (exact.length > 0 || texts.data?.next || texts.problem || texts.starts.length > 0 || texts.isBusy)
        && card({ title: 'Payments with this text', note: 'newest first', tools: h('a', { href: hrefs.payments({ text: word }) }, 'More filters') },
          listed(texts, tableOf, empty('search', 'None'))),
      (similar.length > 0 || more.length > 0) && card({ title: 'Similar payments', note: among && `parts are found ${among}` },
        similar.length > 0 && tableOf(similar),
        (matches > SIMILAR || more.length > 0) && h('footer',
          matches > SIMILAR && h('span.muted', `The newest ${SIMILAR} of ${count(matches)}. Another word narrows the search.`),
          more.map(it => h('a', { href: hrefs.payments(it) }, `All payments of ${amount(it.amount)} ${it.ledger}`)))),
    ].filter(Boolean);
    const advice = `Whole names, references and metadata values are found at any age${among ? `, and parts of them ${among}` : ''}. `
      + 'A transaction that is not found may still arrive.';
    const isBusy = resources.some(it => it.isBusy && !it.data);
    return [
      names.problem ? shown(names, gapOf) : [names, accounts, payments].map(it => gapOf(it.data ?? {})).find(Boolean),
      cards,
      isBusy ? card({ title: 'Searching' }, loading()) : cards.length === 0 && card({ title: 'Results' }, empty('search', 'Nothing found', advice)),
    ];
  };
  return { title: `Search: ${word}`, zone: sharedZone, resources, draw: () => [heading({ title: word, trail: [['Search']], resources }), results()] };
}
