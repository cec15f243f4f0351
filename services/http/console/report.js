// A ledger's report for a period, as a tree: types, the lines of its chart of accounts, and the parts of account names.

import { PAGE, Resource, csv, get, path, withQuery } from './api.js';
import { h, redraw } from './dom.js';
import { days, filters, period, periodFields } from './filter.js';
import { amount, count, isZero, plural, total } from './format.js';
import { download, failure, hrefs, loading, shown } from './resources.js';
import { badge, button, card, empty, figures, icon, money, prose, table } from './ui.js';

/** Seconds. A report of an old period reads all later postings. */
const WAIT = 120;
const FIGURES = ['opening', 'debits', 'credits', 'change', 'closing_entries', 'closing'];
const TYPES = { asset: 'Assets', liability: 'Liabilities', equity: 'Equity', income: 'Income', expense: 'Expenses' };
/** The report's line for accounts that only have a number. No name has a space. */
const UNNAMED = 'unnamed accounts';

const sumOf = lines => Object.fromEntries(FIGURES.filter(key => key in lines[0]).map(key => [key, total(lines.map(line => line[key]))]));

/** The lines by name: whole names if there are few enough, and otherwise their first `depth` parts. */
async function byName(target, depth, options) {
  const ask = parameters => get(withQuery(target, { by: 'name', ...parameters }), { ...options, wait: WAIT });
  return ask().catch(async problem => (problem.code === 'too_many_lines' ? { ...(await ask({ depth })), isCut: true } : Promise.reject(problem)));
}

/** Groups lines by the first `depth` parts of their names. A part with only one line beneath it is not worth a level. */
function branches(lines, depth, isCut) {
  const partsOf = line => line.label.split(':');
  return [...Map.groupBy(lines, line => partsOf(line).slice(0, depth).join(':'))].flatMap(([label, some]) => {
    if (some.length > 1) return { label, ...sumOf(some), size: some.length, children: () => branches(some, depth + 1) };
    return label === UNNAMED ? some : { ...some[0], ...(isCut ? { prefix: label } : { account: some[0].label }) };
  });
}

export function report(ledger, isShown) {
  const target = parameters => withQuery(path`/ledgers/${ledger}/report`, { ...period('effective'), ...parameters });
  const resourceOf = (source, read) => new Resource(() => isShown() && source(), read, { isCostly: true });
  const root = resourceOf(target, (whole, options) => get(whole, { ...options, wait: WAIT })
    .catch(problem => (problem.code === 'no_such_chart' ? byName(whole, 1, options) : Promise.reject(problem))));
  const hasChart = () => Boolean(root.data?.totals.earnings);
  const file = download(() => csv(target({ by: hasChart() ? 'chart' : 'name', depth: root.data.isCut && 1 })));
  const drawPeriod = periodFields('effective');
  /** The page of children that each open branch shows. Back restores it. */
  const open = new Map(history.state?.tree);
  /** The reports beneath the branches that are shown, and those of the last drawing. */
  let [reads, lastReads] = [new Map(), new Map()];

  function turn(key, page) {
    if (page === undefined) open.delete(key);
    else open.set(key, page);
    history.replaceState({ ...history.state, tree: [...open] }, '');
    redraw();
  }

  /** The children of a chart's line or of a name's prefix, which need a report of their own. */
  function beneath(key, { line, prefix, match = '' }) {
    const depth = (prefix ? `${prefix}:` : match.split('*')[0]).split(':').length;
    const resource = lastReads.get(key) ?? resourceOf(() => target({ line }), async (whole, options) => {
      const { lines, isCut } = await byName(withQuery(whole, { match: prefix && `${prefix}:*` }), depth, options);
      // The prefix may itself be an account.
      const own = prefix ? (await byName(withQuery(whole, { match: prefix }), depth, options)).lines : [];
      return [...branches(own, depth), ...branches(lines, depth, isCut)].map(it => ({ ...it, line }));
    });
    reads.set(key, resource);
    resource.follow();
    return resource;
  }

  function childRows(children, parent, level) {
    const first = Math.min(open.get(parent) ?? 0, Math.ceil(children.length / PAGE) - 1) * PAGE;
    const last = Math.min(first + PAGE, children.length);
    const step = (name, label, isPossible, by) =>
      button(name, label, () => isPossible && turn(parent, first / PAGE + by), { 'aria-disabled': String(!isPossible), class: name });
    const pager = h('.pager', h('span.muted', `${count(first + 1)} to ${count(last)} of ${count(children.length)}`),
      h('span', step('back', 'Previous', first > 0, -1), step('forward', 'Next', last < children.length, 1)));
    return [
      children.slice(first, last).map(child => rows(child, parent, level)),
      children.length > PAGE && { level, key: `${parent} pager`, note: pager },
      children.length === 0 && { level, note: h('span.muted', 'No postings.') },
    ];
  }

  /** The row of a branch, and those beneath it if it is open. */
  function rows(node, parent, level) {
    const key = `${parent}/${node.label}${node.account ? '.' : ''}`;
    const row = { ...node, key, level, isBranch: !node.account && Boolean(node.children ?? node.prefix ?? node.isLine) };
    if (!row.isBranch || !open.has(key)) return row;
    if (node.children) return [row, childRows(node.children(), key, level + 1)];
    const { data, problem } = beneath(key, node);
    const all = hrefs.ledger(ledger, { view: 'accounts', match: node.prefix ? `${node.prefix}:*` : node.match, code: node.code });
    const note = problem?.code === 'too_many_lines' ? h('span.muted', 'Too many accounts for a report. ', h('a', { href: all }, 'List them'))
      : problem ? failure(problem) : !data && loading();
    return [row, note ? { level: level + 1, note } : childRows(data, key, level + 1)];
  }

  function name({ label, key, level = 0, note, isBranch, account, size, match, code, isLine }) {
    const hint = isLine ? [match, code !== undefined && `code ${code}`].filter(Boolean).join(', ') : size && plural(size, 'account');
    const text = [h('bdi', label), hint && h('span.muted.hint', hint)];
    const toggle = { type: 'button', 'aria-expanded': String(open.has(key)), onclick: () => turn(key, open.has(key) ? undefined : 0) };
    const href = account && hrefs.account(ledger, account, { ...days(), dates: period('effective').dates, view: 'statement' });
    return h('.branch', { vars: { level } }, note || (isBranch ? h('button', toggle, icon('forward'), h('span', text)) : h(href ? 'a' : 'span', { href }, text)));
  }

  function tree(lines, columns, sum) {
    const cell = key => line => h('span', { class: isZero(line[key]) && 'muted' }, money(line[key]));
    return table([
      ['Account', name, 'lead'],
      ...columns.filter(Boolean).map(([key, title], at, all) => [title, cell(key), at === all.length - 1 ? 'number sum' : 'number']),
    ], lines.flat(Infinity).filter(Boolean), { kind: 'brief tree', total: sum, key: line => line.key, tone: line => (line.note ? 'note' : line.isHeading && 'type') });
  }

  function body({ lines, totals, isCut }) {
    const { from, to } = days();
    const moved = [['debits', 'Debits'], ['credits', 'Credits']];
    const hasClosingEntries = lines.some(line => line.closing_entries && !isZero(line.closing_entries));
    const balances = [from && ['opening', 'Opening'], ...moved, hasClosingEntries && ['closing_entries', 'Closing entries'], ['closing', from ? 'Closing' : 'Balance']];
    const end = () => (to ? ['at the end of ', h('time', to)] : 'so far');
    const during = () => [from ? [!to && 'since ', h('time', from)] : 'from the start', to && [' to ', h('time', to)]];
    if (!hasChart()) {
      return card({ title: 'Accounts by name', note: ['credits less debits, ', end()] },
        lines.length > 0 ? tree(childRows(branches(lines, 1, isCut), '', 0), balances, { label: 'Total', ...totals.all }) : empty('ledger', 'No postings'),
        h('footer', h('p.muted', prose(`A chart of accounts turns this into a balance sheet and an income statement: \`drachma ledger chart ${ledger} --set chart.json\``))));
    }
    // A line for one name leads straight to its account.
    const node = line => ({ ...line, isLine: true, line: line.label, account: line.match?.includes('*') === false && line.match });
    const ofType = type => lines.filter(line => line.type === type).map(line => rows(node(line), '', 1));
    const section = type => ofType(type).length > 0 && [{ label: TYPES[type], ...totals[type], isHeading: true }, ofType(type)];
    const unassigned = lines.find(line => !line.type);
    const figure = (type, key, note) => ({ label: TYPES[type] ?? 'Earnings', value: amount(totals[type][key]), unit: ledger, note });
    return [
      figures([figure('asset', 'closing', end()), figure('liability', 'closing', end()), figure('income', 'change', during()), figure('earnings', 'change', 'income less expenses')]),
      unassigned && card({ title: 'Not in the chart', note: 'credits less debits', tools: badge('warn', 'Missing from both statements') },
        tree([rows({ ...node(unassigned), label: 'Unassigned' }, '', 0)], balances)),
      card({ title: 'Balance sheet', note: end() },
        tree([['asset', 'liability', 'equity'].map(section), { label: 'Earnings to date', ...totals.earnings, isHeading: true }], balances,
          { label: 'Liabilities, equity and earnings', ...sumOf([totals.liability, totals.equity, totals.earnings]) })),
      card({ title: 'Income statement', note: during() },
        tree(['income', 'expense'].map(section), [...moved, ['change', 'Amount']], { label: 'Earnings', ...totals.earnings })),
    ];
  }

  function draw() {
    [lastReads, reads] = [reads, new Map()];
    const tools = root.data && h('.tools', root.data.complete && badge('good', 'Complete'), file.button(`${ledger}-report.csv`));
    const parts = [filters('Period', drawPeriod(), tools), file.failure(), root.data ? shown(root, body) : card({ title: 'Report' }, shown(root, body))];
    lastReads.forEach((resource, key) => reads.has(key) || resource.stop());
    return parts;
  }
  return { draw, resources: () => [root, ...reads.values()] };
}
