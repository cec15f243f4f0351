// Finds whatever a word names: a transaction, a reference, an account, a ledger, a node, a group or a shard.

import { Resource, get, path, withQuery } from './api.js';
import { cluster } from './cluster.js';
import { h } from './dom.js';
import { amount, date } from './format.js';
import { card, empty, failure, heading, hrefs, icon, shown } from './ui.js';

const NAME = /^~?[\w-][\w.:=@~-]*$/;
/** An account is looked for in this many ledgers. `LEDGER/NAME` reaches the others. */
const LEDGERS = 20;

const ofTransaction = it => ({
  icon: 'info', name: it.id, href: hrefs.transaction(it.id),
  text: `Transaction, ${it.outcome} on ${date(it.at)} UTC${it.reference ? `, reference ${it.reference}` : ''}`,
});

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

/** The hits, and what makes them incomplete: a place that could not be searched must not look like one without a hit. */
async function find(word) {
  const gaps = [];
  const ask = target => get(target).catch(problem => void ([400, 403, 404].includes(problem.status) || gaps.push(problem)));
  const account = async (ledger, name) => {
    const it = NAME.test(ledger) && NAME.test(name) && await ask(path`/ledgers/${ledger}/accounts/${name}`);
    return it && { icon: 'account', name: it.name, href: hrefs.account(ledger, it.name), text: `Account with ${amount(it.balance)} ${ledger}` };
  };
  const inLedgers = async () => {
    if (word.includes('/')) return account(word.slice(0, word.indexOf('/')), word.slice(word.indexOf('/') + 1));
    const { data = [], next } = (await ask('/ledgers')) ?? {};
    if (next || data.length > LEDGERS) gaps.push({ status: 0, title: `Only ${LEDGERS} ledgers were searched`, detail: 'Name one, as in EUR/alice.' });
    const named = data.filter(it => it.name.toLowerCase() === word.toLowerCase());
    const accounts = await Promise.all(data.slice(0, LEDGERS).map(it => account(it.name, word)));
    return [named.map(it => ({ icon: 'ledger', name: it.name, href: hrefs.ledger(it.name), text: 'Ledger' })), accounts];
  };
  const byReference = async () => {
    const { data = [], next } = (await ask(withQuery('/transactions', { reference: word }))) ?? {};
    if (next) gaps.push({ status: 0, title: 'More transactions may have this reference', detail: '`GET /v1/transactions?reference=` lists them all.' });
    return data.map(ofTransaction);
  };
  const byName = NAME.test(word) && ask(path`/transactions/${word}`).then(it => it && ofTransaction(it));
  const found = [await Promise.all([byName, inLedgers(), byReference()]), inCluster(word)].flat(Infinity).filter(Boolean);
  const isInDoubt = cluster.report?.in_doubt.data.some(it => it.named && it.id === word);
  if (isInDoubt) found.push({ icon: 'clock', name: word, href: hrefs.transaction(word), text: 'Transaction in doubt' });
  return { hits: [...new Map(found.map(it => [it.href, it])).values()], gap: gaps[0] };
}

export function search(word) {
  const { hash } = location;
  const resource = new Resource(async () => {
    const result = await find(word);
    if (result.hits.length === 1 && !result.gap && location.hash === hash) location.replace(result.hits[0].href);
    return result;
  });
  const hit = it => h('li', h('a', { href: it.href }, icon(it.icon), h('span', h('strong.name', it.name), h('span.muted', it.text))));
  const advice = 'Names must match exactly. A raw account number begins with a tilde, as in ~42. A transaction that is not found may still arrive.';
  const results = ({ hits, gap }) => [
    gap && failure(gap, ' These results may be incomplete.'),
    hits.length > 0 ? h('ul.hits', hits.map(hit)) : empty('search', 'Nothing found', advice),
  ];
  const draw = () => [heading({ title: word, trail: [['Search']], resources: [resource] }), card({ title: 'Results' }, shown(resource, results))];
  return { title: `Search: ${word}`, resources: [resource], draw };
}
