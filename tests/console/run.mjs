// Tests the console in a headless Chromium against a real cluster: `node tests/console/run.mjs DRACHMA CHROMIUM`.
// The checks share the cluster and the browser, and run in order.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { resolve } from 'node:path';
import { createInterface } from 'node:readline';

import { Browser, until } from './browser.mjs';
import { Cluster } from './cluster.mjs';
import { sampleCluster, shoot, showcase } from './screenshots.mjs';

const MARKUP = '<img src=x onerror="document.title=1"><script>document.title=1</script>';
/** More digits than a JavaScript number has. */
const DEPOSIT = '123456789012345678901.23';
const CUSTOMERS = Array.from({ length: 12 }, (_, at) => `customer:${at}`);
/** More than a page. */
const CARDS = Array.from({ length: 30 }, (_, at) => `card:eu:${10 + at}`);
const CHART = [
  { label: 'Cash', type: 'asset', match: 'cash' }, { label: MARKUP, type: 'liability', match: 'card:eu:39' },
  { label: 'Deposits', type: 'liability', match: 'card:*' }, { label: 'Fees', type: 'income', code: 4 }, { label: 'Rent', type: 'expense', match: 'rent' },
];
const CONTROLS = ['link', 'button', 'textbox', 'spinbutton', 'searchbox', 'combobox', 'slider', 'image'];
/** g2 and the placement group lose their quorum without n2 and n3, and g1 does not. The timers suit a busy machine. */
const GROUPS = [[1], [1, 2, 3]];
const SETTINGS = '[placement]\nnodes = ["n1", "n2", "n3"]\nshards = 8\n[timers]\nheartbeat = "200ms"\nleader_timeout = "1s"\ndeadline = "20s"';

const directory = mkdtempSync(`${tmpdir()}/drachma-console-`);
const cluster = new Cluster(resolve(process.argv[2]), directory);
const sample = sampleCluster(cluster.program, directory);
let browser;
let localConsole;

const leg = (from, to, amount) => ({ ledger: 'EUR', from, to, amount });
const pay = (key, body, status = 201, path = '') => cluster.expect(status, 'POST', `/transactions${path}`, body, key);
const writeKeys = writes => cluster.expect(200, 'POST', '/keys', { writes });
const hex = text => Buffer.from(text).toString('hex');
const report = () => cluster.expect(200, 'GET', '/cluster');
const visit = route => browser.open(`${cluster.url}/#/${route}`);

async function search(word) {
  await browser.press('/');
  await browser.enter(word);
}

/** Checks that the icon and the texts of each empty state are centred in its card, one below the other. */
async function emptyStatesAreCentred() {
  const crooked = await browser.run(() => [...document.querySelectorAll('.empty')].filter(empty => {
    const [card, ...parts] = [empty.parentNode, ...empty.querySelectorAll('.emblem > .icon, :scope > p')].map(it => it.getBoundingClientRect());
    const middle = box => box.left + box.width / 2;
    return parts.some((part, at) => Math.abs(middle(part) - middle(card)) > 1 || part.top < parts[at - 1]?.bottom);
  }).map(empty => empty.innerText));
  assert.deepEqual(crooked, [], 'misaligned empty states');
}

/** Checks the open page as a screen reader and a phone get it. */
async function isUsable() {
  await until('the page to load', async () => (await browser.texts('.loading')).length === 0);
  const { nodes } = await browser.send('Accessibility.getFullAXTree');
  const exposed = nodes.filter(node => !node.ignored);
  assert.deepEqual(exposed.filter(node => CONTROLS.includes(node.role?.value) && !node.name?.value), [], 'controls without a name');
  assert.equal(exposed.filter(node => node.role?.value === 'main').length, 1);
  assert.equal((await browser.texts('h1')).length, 1);
  assert.doesNotMatch((await browser.texts('body'))[0], /undefined|NaN|\[object/);
  await emptyStatesAreCentred();
  await browser.device({ width: 360, height: 740 });
  await emptyStatesAreCentred();
  assert.ok(await browser.run(() => document.documentElement.scrollWidth <= innerWidth), 'the page is wider than a phone');
  await browser.device({});
}

async function prepare() {
  await cluster.start('shop', GROUPS, SETTINGS);
  await cluster.expect([200, 201], 'PUT', '/ledgers/EUR', { number: 978, scale: 2 });
  const accounts = [{ name: 'bank', rule: 'none', code: 2 }, ...['alice', 'bob', 'fees', ...CUSTOMERS].map(name => ({ name }))];
  await pay('deposit', { create: accounts.map(it => ({ ledger: 'EUR', ...it })), transfers: [leg('bank', 'alice', DEPOSIT)] });
  await pay('order-1', { reference: MARKUP, metadata: { [MARKUP]: `${MARKUP}\u202e` }, transfers: [leg('alice', 'bob', '20.00'), leg('alice', 'fees', '0.20')] });
  await pay('refund-1', { reference: MARKUP, amounts: ['5.00', '0.00'] }, 201, '/order-1/reverse');
  await pay('-order-2', { transfers: [leg('alice', 'fees', '1.00'), leg('bob', 'alice', '999.00')] }, 402);
  await pay('auth-1', { hold: { seconds: 90_000 }, transfers: [leg('alice', 'bob', '15.00')] });
  await pay('auth-2', { hold: { expires: false }, transfers: [leg('alice', 'bob', '7.00')] });
  await pay('capture-2', { amounts: ['6.00'] }, 201, '/auth-2/capture');
  // More than a page of entries for the bank.
  await pay('top-ups', { transfers: Array.from({ length: 100 }, (_, at) => leg('bank', CUSTOMERS[at % CUSTOMERS.length], '1.00')) });

  // A second ledger, with imported books for March and April 2024.
  await cluster.expect([200, 201], 'PUT', '/ledgers/USD', { number: 840, scale: 2 });
  const usd = (from, to, amount) => ({ ...leg(from, to, amount), ledger: 'USD' });
  const named = [{ name: 'cash', rule: 'none' }, { name: 'rent', rule: 'none' }, { name: 'earned', code: 4 }, ...['card:dana', 'stray', ...CARDS].map(name => ({ name }))];
  const booked = day => ({ effective_at: `2024-${day}T12:00:00Z` });
  await pay('april', { ...booked('04-02'), create: named.map(it => ({ ledger: 'USD', ...it })), transfers: [usd('rent', 'cash', '3.00'), usd('cash', 'stray', '1.00')] });
  await pay('march', { ...booked('03-05'), transfers: [usd('cash', 'card:dana', '100.00'), ...CARDS.map(name => usd('cash', name, '10.00'))] });
  await pay('fee-1', { ...booked('03-31'), transfers: [usd('card:dana', 'earned', '8.00')] });
  await pay('stay-1@840:card:dana', { metadata: { merchant: 'Hotel Aurora' }, transfers: [usd('card:dana', 'cash', '187.50')] }, 402);
  // More entries for one account than its chart has steps, and more than a page of payments.
  const drips = Array.from({ length: 26 }, (_, at) => ({ id: `drip-${at}`, transfers: Array(8).fill(usd('cash', 'card:eu:10', '0.01')) }));
  await until('the drips', async () => (await cluster.expect(200, 'POST', '/batch', { transactions: drips })).committed === drips.length);
}

const checks = {
  async 'a wrong token is refused, and the right one signs in'() {
    await browser.open(cluster.url);
    await browser.sees('.sign-in');
    await isUsable();
    await browser.enter(`${cluster.token.slice(0, -8)}00000000`);
    await browser.sees('.sign-in [role=alert]');
    await browser.run(() => document.activeElement.select());
    await browser.enter(cluster.token);
    await browser.sees('h1', /Overview/);
  },

  async 'the overview has the groups, and charts of what happened before it was opened'() {
    await browser.sees('.banner', /Both groups are available/);
    await browser.sees('.figure', /Nodes up 3 of 3/);
    await browser.sees('[aria-label="Group g2"]', /Available.*leader.*4 shards/);
    await until('a rate and a latency', async () => (await browser.texts('.idle')).length === 0);
    const rejections = async () => (await cluster.expect(200, 'GET', '/cluster?activity=600')).activity.data.reduce((sum, it) => sum + it.rejected, 0);
    await until('both rejections', async () => (await rejections()) === 2);
    await isUsable();
  },

  async 'the keyboard reads a chart, and keeps its place while the page updates'() {
    const time = () => browser.run(() => Number(document.activeElement.ariaValueNow));
    const newest = () => browser.run(() => Number(document.querySelector('.plot').ariaValueMax));
    await browser.tabTo(/^Rate: time/);
    const [start, end] = [await time(), await newest()];
    await browser.press('ArrowLeft');
    await until('a newer report', async () => (await newest()) > end);
    assert.equal(await time(), start - 2000);
  },

  async 'the theme follows the system until it is switched'() {
    const isDark = () => browser.run(() => parseInt(getComputedStyle(document.body).backgroundColor.slice(4)) < 128);
    assert.equal(await isDark(), false);
    await browser.device({ theme: 'dark' });
    assert.equal(await isDark(), true);
    await browser.tabTo(/light and dark/);
    await browser.press('Enter');
    assert.equal(await isDark(), false);
  },

  async 'the keyboard leads from the ledgers to an account, with exact amounts'() {
    await browser.tabTo(/^Ledgers$/);
    await browser.press('Enter');
    await browser.sees('td a', /EUR/);
    assert.equal(await browser.focused(), 'Ledgers', 'the title has the focus');
    await isUsable();
    await browser.tabTo(/^EUR$/);
    await browser.press('Enter');
    await browser.sees('[aria-label="Accounts by name"] tr', /^customer ?12 accounts 0\.00 100\.00 100\.00$/);
    await isUsable();
    await browser.tabTo(/^Trial balance$/);
    await browser.press('Enter');
    await browser.sees('.figure', /Sum of all balances 0\.00 EUR Balanced/);
    await browser.sees('tfoot', /Total 16 /);
    await isUsable();
    await browser.tabTo(/^Code 2/);
    await browser.press('Enter');
    await browser.lists('[aria-label=Accounts] td a', ['bank']);
    await visit('ledgers/USD?view=accounts&match=card');
    await browser.lists('[aria-label=Accounts] td a', ['card:dana', ...CARDS.slice(0, 24)]);
    await isUsable();
    await search('alice');
    await browser.sees('.figure', /Available 123,456,789,012,345,678,865\.03 EUR/);
    await browser.sees('.figure', /Held 15\.00 EUR/);
    await browser.sees('[aria-label=Payments] tr', /^−20\.20 EUR Partly refunded order-1/);
    await browser.sees('[aria-label=Payments] tr', /^999\.00 EUR Rejected Insufficient funds -order-2/);
    await browser.sees('.series', /^EUR 123,456,789,012,345,678,880\.03$/);
    await isUsable();
    await browser.click('.tabs a', /Open holds/);
    await browser.sees('[aria-label="Open holds"] tr', /auth-1 alice.*bob .* in 1 d.* 15\.00/);
    await browser.click('.tabs a', /Statement/);
    await browser.sees('[aria-label=Statement] tbody tr:first-child', /capture-2 bob .*−6\.00 123,456,789,012,345,678,880\.03/);
    await isUsable();
  },

  async 'a statement has pages, a period and a CSV file'() {
    await search('EUR/bank');
    // The previous account has the same tabs.
    await browser.sees('h1', /^bank/);
    await browser.click('.tabs a', /Statement/);
    await browser.sees('.pager', /Rows 1 to 25\./);
    await browser.tabTo(/^CSV$/);
    await browser.press('Enter');
    await until('the download', () => readdirSync(directory).includes('EUR-bank.csv'));
    assert.equal(readFileSync(`${directory}/EUR-bank.csv`, 'utf8').trim().split('\n').length, 1 + 101);
    await browser.tabTo(/^Next$/);
    for (const first of [26, 51, 76, 101]) {
      await browser.press('Enter');
      await browser.sees('.pager', new RegExp(`Rows ${first} to`));
    }
    await browser.lists('[aria-label=Statement] td.lead', ['deposit']);
    await browser.fill('period', 'custom');
    await browser.fill('to', '2001-01-01');
    await browser.sees('[aria-label=Statement]', /Closing 0\.00 Complete No entries/);
  },

  async 'the list of payments has declines, filters and pages, and Back returns to them'() {
    const ids = wanted => browser.lists('td.lead a', wanted);
    await browser.click('.side a', /Payments/);
    await browser.sees('.pager', /Rows 1 to 25\./);
    await isUsable();
    await browser.click('.pager button', /Next/);
    await browser.sees('tr', /^187\.50 USD Rejected Insufficient funds stay-1@840:card:dana Hotel Aurora card:dana.*cash/);
    await browser.click('td a', /^fee-1$/);
    await browser.sees('.banner', /Committed/);
    await browser.run(() => history.back());
    await browser.sees('.pager', /Rows 26 to/);
    await browser.click('.tabs a', /Rejected/);
    await ids(['stay-1@840:card:dana', '-order-2']);
    await browser.press('Tab');
    await browser.enter('hotel aurora');
    await ids(['stay-1@840:card:dana']);
    assert.equal(await browser.run(() => document.activeElement.name), 'text', 'the field keeps the focus');
    await browser.click('.filters button', /Clear/);
    await ids(['stay-1@840:card:dana', '-order-2']);
    assert.equal(await browser.run(() => document.querySelector('[name=text]').value), '');
    await visit('transactions?ledger=EUR&account=bob&amount=6-15');
    await ids(['capture-2', 'auth-2', 'auth-1']);
    await browser.fill('amount', '6.001');
    await browser.sees('.notice.bad');
    await visit('transactions?from=2024-03-01&to=2024-03-31&dates=effective');
    await ids(['fee-1', 'march']);
    await browser.fill('dates', 'posted');
    await browser.sees('.empty', /No payments match/);
    await isUsable();
  },

  async 'the search finds a payment or an account by a part of what is known'() {
    for (const [word, card] of [['Hotel Aurora', 'Payments with this text'], ['stay-1', 'Payments with this text'], ['auro', 'Similar payments'], ['187.50', 'Similar payments']]) {
      await search(word);
      await browser.sees('h1', new RegExp(`^${word}$`));
      await browser.lists(`[aria-label="${card}"] td.lead a`, ['stay-1@840:card:dana']);
    }
    await search('dana');
    await browser.lists('.hits a', ['card:dana Account with 92.00 USD']);
    await isUsable();
  },

  async 'the chart of a balance has exact steps, or samples if there are many entries'() {
    const read = async (...keys) => {
      await browser.run(() => document.querySelector('.plot').focus());
      for (const key of keys) await browser.press(key);
      return browser.run(() => document.activeElement.ariaValueText);
    };
    await visit('ledgers/USD/accounts/cash?dates=effective&from=2024-04-01&to=2024-04-30');
    await browser.sees('.series', /USD −398\.00/);
    assert.equal(await read('Home'), '2024-04-01 00:00:00 UTC: USD −400.00');
    assert.equal(await read('End', 'ArrowLeft'), '2024-04-02 12:00:00 UTC: USD −398.00');
    await visit('ledgers/USD/accounts/card:eu:10?dates=effective');
    await browser.sees('[aria-label=Balance] header', /at 25 moments USD 12\.08/);
    assert.match(await read('End', 'ArrowLeft'), /USD 10\.00$/);
  },

  async 'the chart of accounts is a tree with both statements, for any period'() {
    await cluster.expect(200, 'PUT', '/ledgers/USD/chart', { lines: CHART });
    await visit('ledgers/USD?from=2024-03-01&to=2024-03-31');
    await browser.lists('[aria-label="Balance sheet"] td.sum', ['400.00', '400.00', '392.00', '10.00', '382.00', '8.00', '400.00']);
    await browser.lists('[aria-label="Income statement"] td.sum', ['8.00', '8.00', '0.00', '0.00', '8.00']);
    assert.deepEqual(await browser.texts('main :is(img, script)'), []);
    await browser.sees('.figure', /^Income 8\.00 USD 2024-03-01 to 2024-03-31$/);
    await browser.click('.tree button', /^Deposits/);
    await browser.sees('.tree tr', /^card:dana 0\.00 8\.00 100\.00 92\.00$/);
    // One card belongs to an earlier line.
    await browser.sees('.tree tr', /^card:eu ?29 accounts .* 290\.00$/);
    await browser.click('.tree button', /^card:eu/);
    await browser.click('.tree .pager button', /Next/);
    await browser.sees('.tree .pager', /26 to 29 of 29/);
    await isUsable();
    await browser.click('.filters button', /CSV/);
    await until('the download', () => readdirSync(directory).includes('USD-report.csv'));
    assert.match(readFileSync(`${directory}/USD-report.csv`, 'utf8'), /"Deposits",liability,0\.00,8\.00,390\.00,382\.00,382\.00/);
    await browser.fill('to', '2024-04-30');
    await browser.fill('from', '2024-04-01');
    await browser.lists('[aria-label="Income statement"] td.sum', ['0.00', '0.00', '3.00', '3.00', '−3.00']);
    await browser.sees('[aria-label="Not in the chart"] tr', /^Unassigned .* 1\.00$/);
    await browser.click('.tree a', /^card:dana$/);
    await browser.sees('.sums', /Opening 92\.00 Closing 92\.00/);
    // April was booked before March.
    await visit('ledgers/USD/accounts/cash?view=statement&dates=effective&to=2024-04-30');
    await browser.sees('[aria-label=Statement] tbody tr:first-child', /april .*−398\.00$/);
  },

  async 'books too large for one report or one page of a search can still be read'() {
    // Such books would take minutes to fill, so the responses that only they cause are made up.
    await browser.run(() => {
      const real = (window.realFetch = fetch);
      let empty = 5;
      window.fetch = async (url, options) => {
        if (/by=name/.test(url) && !/depth=|match=/.test(url)) return Response.json({ code: 'too_many_lines' }, { status: 400 });
        if (/entries.*effective/.test(url)) return Response.json({ code: 'too_many_lines' }, { status: 400 });
        if (/transactions\?/.test(url) && empty-- > 0) return Response.json({ data: [], next: 'later', searched_to: '2025-01-01T00:00:00Z' });
        return real(url.replace('&cursor=later', ''), options);
      };
    });
    await visit('ledgers/USD');
    await browser.click('.tree button', /^Deposits/);
    await browser.click('.tree button', /^card:dana/);
    await browser.sees('.tree a', /^card:dana$/);
    await browser.click('.tree button', /^card:eu/);
    await browser.sees('.tree .pager', /1 to 25 of 29/);
    await visit('transactions?text=fee-1');
    await browser.sees('[aria-label=Transactions]', /Nothing yet .* Searched back to 2025-01-01/);
    await isUsable();
    await browser.click('.pager button', /Search further/);
    await browser.lists('td.lead a', ['fee-1']);
    await visit('ledgers/USD/accounts/card:eu:10?dates=effective&view=statement');
    await browser.sees('[aria-label=Balance] header', /at 25 moments USD 12\.08/);
    await browser.click('button', /CSV/);
    await browser.sees('[aria-label=Statement]', /Nothing was downloaded/);
    await browser.run(() => void (window.fetch = window.realFetch));
  },

  async 'transactions show their outcome, the failing leg, captures and reversals'() {
    await search('-order-2');
    await browser.sees('.banner', /Rejected: insufficient funds \(bob\) Final/);
    await browser.sees('tr.failing', /^2\. Transfer bob.*999\.00 EUR/);
    await isUsable();
    await search('auth-2');
    await browser.sees('.facts', /Hold Captured by capture-2/);
    await browser.sees('tbody tr', /Hold alice.*6\.00 7\.00 EUR/);
    await browser.lists('.figure', ['Held 7.00 EUR', 'Captured 6.00 EUR', 'Released 1.00 EUR', 'Refunded 0.00 EUR', 'Not refunded 6.00 EUR']);
    await pay('refund-2', { amounts: ['2.50'] }, 201, '/capture-2/reverse');
    await browser.click('.heading button', /Refresh/);
    await browser.lists('.timeline :is(.badge, .name, .money)', ['Hold', 'auth-2', '7.00 EUR', 'Capture', 'capture-2', '6.00 EUR', 'Refund', 'refund-2', '2.50 EUR']);
    await browser.sees('.figures', /Refunded 2\.50 EUR Not refunded 3\.50 EUR/);
    await browser.sees('.heading .badge', /Partly refunded/);
    await isUsable();
    await pay('split-1', { transfers: [leg(['fees', 'bob'], 'alice', '999.00'), leg('alice', 'fees', '1.00')] }, 402);
    await search('split-1');
    await browser.sees('tr.failing', /^1\. Next source bob.*998\.80 EUR/);
    await search('order-1');
    await browser.lists('.figure', ['Paid 20.20 EUR', 'Refunded 5.00 EUR', 'Not refunded 15.20 EUR']);
    await browser.sees('.facts', /User owner Groups g\d \(home\).*Refunded by refund-1/);
    const late = '+bGF0/ZQ==';
    await visit(`transactions/${encodeURIComponent(late)}`);
    await browser.sees('.banner', /Not found yet Not final/);
    await pay(late, { transfers: [leg('alice', 'bob', '1.00')] });
    await browser.sees('.banner', /Committed/);
    await search('-order-2');
    await browser.sees('.banner', /Rejected/);
    await search(late);
    await browser.sees('.banner', /Committed/);
  },

  async 'an account shows its freeze, its limit, its metadata, and who changed them'() {
    await pay('case-1', { update: [{ ledger: 'EUR', name: 'fees', frozen: 'debits', overdraft_limit: '50.00', metadata: { tier: 'gold' } }] });
    await pay('clearing-1', { transfers: [{ ...leg('fees', 'bank', '0.10'), force: true }] });
    await search('EUR/fees');
    await browser.sees('.badge', /Debits frozen/);
    await browser.sees('.figure', /Spendable 0\.00 EUR .* frozen/);
    await browser.sees('[aria-label=Metadata]', /tier gold/);
    await browser.sees('[aria-label=Payments] tr', /Forced clearing-1/);
    await shoot(browser, 'frozen');
    await browser.click('.tabs a', /Updates/);
    await browser.sees('[aria-label=Updates] tr', /case-1 Debits frozen; Overdraft limit from 0\.00 to 50\.00; Metadata changed owner/);
    await isUsable();
    await browser.click('[aria-label=Updates] a', /case-1/);
    await browser.sees('[aria-label="Updates of accounts"] tr', /fees Debits frozen; Overdraft limit 50\.00/);
  },

  async 'lists show what has become of each payment, and find it in any alphabet'() {
    const order = { reference: 'Straße Жуковского', transfers: [leg('alice', 'bob', '2.00')] };
    await pay('lapsed', { ...order, hold: { seconds: 1 } });
    for (const name of ['open', 'freed', 'taken']) await pay(name, { ...order, hold: { expires: false } });
    await pay('disputed', order);
    await pay('free', {}, 201, '/freed/release');
    await pay('take', { full: true }, 201, '/taken/capture');
    await pay('dispute', { full: true, force: true }, 201, '/disputed/reverse');
    await until('the expiry', async () => (await cluster.expect(200, 'GET', '/transactions/lapsed')).hold.state === 'expired');
    const states = ['Chargeback', 'Capture', 'Release', 'Refunded', 'Captured', 'Released', 'Held', 'Expired'];
    await visit(`search/${encodeURIComponent('SSE ЖУК')}`);
    await browser.lists('[aria-label="Similar payments"] .badge', states);
    await visit(`transactions?text=${encodeURIComponent('STRASSE ЖУКОВСКОГО')}`);
    await browser.lists('[aria-label=Transactions] .badge', states);
    await shoot(browser, 'states');

    await browser.run(() => {
      const real = (window.realFetch = fetch);
      window.fetch = (url, options) => (url.endsWith('/disputed') ? Promise.reject(new Error()) : real(url, options));
    });
    await browser.click('.heading button', /Refresh/);
    await browser.sees('tr', /Present state unknown disputed/);
    await isUsable();
    await browser.run(() => void (window.fetch = window.realFetch));
  },

  async 'a capture in parts stays a capture when its rest expires'() {
    await pay('tab', { reference: 'tab-7', hold: { expires: false }, transfers: [leg('alice', 'bob', '10.00')] });
    await pay('tab-part', { amounts: ['6.00'], hold: { seconds: 1 }, transfers: [leg('alice', 'bob', '4.00')] }, 201, '/tab/capture');
    await until('the expiry', async () => (await cluster.expect(200, 'GET', '/transactions/tab-part')).hold.state === 'expired');
    await visit('transactions?text=tab-7');
    await browser.sees('tr', /^6\.00 EUR Capture Rest expired tab-part /);
    await browser.sees('tr', /^10\.00 EUR Partly captured tab /);
    await visit('transactions/tab-part');
    await browser.lists('.heading .badge', ['Capture']);
    await browser.lists('.figure', ['Captured 6.00 EUR', 'Refunded 0.00 EUR', 'Not refunded 6.00 EUR', 'Expired 4.00 EUR']);
  },

  async 'keys are listed by prefix and in pages, with their revisions and expiries'() {
    const names = wanted => browser.lists('td.lead a', wanted);
    await browser.click('.side a', /Keys/);
    await browser.sees('.empty', /No keys yet/);
    await isUsable();
    const seats = Array.from({ length: 30 }, (_, at) => `seat/${10 + at}`);
    await writeKeys(seats.map(key => ({ key, put: 'free' })));
    const { revision } = await writeKeys([{ key: 'lock/payouts', put: 'worker-3', ttl: 90_000 }, { key: 'season', put: '' }]);
    await browser.click('.heading button', /Refresh/);
    await names(['lock/payouts', 'season', ...seats.slice(0, 23)]);
    await browser.sees('tr', new RegExp(`^lock/payouts worker-3 8 B ${revision} .* in 1 d`));
    await browser.sees('tr', new RegExp(`^season empty 0 B ${revision} never$`));
    await isUsable();
    await browser.fill('prefix', 'seat');
    await names(seats.slice(0, 25));
    await browser.click('.pager button', /Next/);
    await names(seats.slice(25));
    await browser.fill('prefix', 'Seat');
    await browser.sees('.empty', /No keys have this prefix/);
    await browser.fill('notation', 'hex');
    await browser.sees('.notice.bad');
    await browser.fill('prefix', hex('lock/'));
    await names(['lock/payouts']);
    await browser.click('td a', /^lock/);
    await browser.sees('.facts', new RegExp(`^Revision ${revision} Expires .* in 1 d.* Size 8 bytes$`));
    await browser.lists('.content', ['worker-3']);
    await isUsable();
    await browser.click('.choice button', /Hexadecimal/);
    await browser.lists('.content', ['0000 77 6f 72 6b 65 72 2d 33 worker-3']);
    await writeKeys([{ key: 'lock/payouts', delete: true }]);
    await browser.click('.heading button', /Refresh/);
    await browser.sees('.empty', /No such key/);
    await isUsable();
  },

  async 'binary, huge and hostile keys and values are shown safely'() {
    // The page cuts this value within a character.
    const huge = '€'.repeat(87_381);
    const [long, odd] = [`odd/${'k'.repeat(1020)}`, `odd/${MARKUP}?#%\u202e`];
    const writes = [
      { key: `${hex('odd/')}ff00`, put: 'c3280041', hex: true }, { key: 'odd/huge', put: huge }, { key: long, put: 'v'.repeat(5000) },
      { key: odd, put: `${MARKUP}\u202e\0` }, { key: '..', put: 'dots' }, { key: ' ', put: 'blank' },
    ];
    await writeKeys(writes);
    const open = async (prefix, link) => {
      await visit(`keys?prefix=${prefix}`);
      await browser.click('td a', link);
      await browser.sees('.content');
      assert.deepEqual(await browser.texts('main :is(img, script)'), []);
      await isUsable();
    };
    await visit('keys?prefix=odd/');
    await browser.lists('td.lead a', [odd.replace('\u202e', '\\u{202e}'), 'odd/huge', `${long.slice(0, 120)}…`, '6f 64 64 2f ff 00']);
    await browser.lists('td.rest', [`${MARKUP}\\u{202e}\\u{0}`, `${'€'.repeat(120)}…`, `${'v'.repeat(120)}…`, 'hexc3 28 00 41']);
    assert.deepEqual(await browser.texts('main :is(img, script)'), []);
    await isUsable();
    await shoot(browser, 'keys-hostile');
    await open('odd/', /<img/);
    await browser.lists('.content', [`${MARKUP}\\u{202e}\\u{0}`]);
    await open('odd/', /^6f/);
    await browser.lists('.content', ['0000 c3 28 00 41 .(.A']);
    await open('odd/', /kkk/);
    await open('.', /^\.\.$/);
    await browser.lists('.content', ['dots']);
    await open('', /^20$/);
    await browser.lists('.content', ['blank']);
    await open('odd/', /huge/);
    await browser.lists('[aria-label=Value] :is(.content, footer)', ['€'.repeat(1365), 'The first 4,096 of 262,143 bytes. The download has them all.']);
    await browser.click('button', /Download/);
    await until('the download', () => readdirSync(directory).includes('value.bin'));
    assert.equal(readFileSync(`${directory}/value.bin`, 'utf8'), huge);
    // They would slow down the move below.
    await writeKeys(writes.map(({ put, ...write }) => ({ ...write, delete: true })));
  },

  async 'a user sees only its own keys, and is told why'() {
    const token = await cluster.command('access token create usher --role reader --keys seat');
    await until('the token', async () => (await cluster.once('GET', '/whoami', undefined, undefined, token)).status === 200);
    await browser.open(`${cluster.url}/#token=${token}`);
    await browser.sees('.user', /usher/);
    await visit('keys');
    await browser.sees('[aria-label=Keys]', /you may read those of seat .* Expires \(UTC\) seat\/10 /);
    await browser.fill('prefix', 'lock/');
    await browser.sees('.empty', /You may not read these keys .* is seat\./);
    await visit('keys/season');
    await browser.sees('.empty', /You may not read this key/);
    await isUsable();
    await browser.open(`${cluster.url}/#token=${cluster.token}`);
    await browser.sees('.user', /owner/);
  },

  async 'empty states are centred, whatever their icon'() {
    await search('nothing');
    await browser.sees('.empty', /Nothing found/);
    await isUsable();
    const routes = { shards: /No changes yet/, 'in-doubt': /None/, 'ledgers/eur': /No such ledger.*did you mean EUR/, nowhere: /Nothing is at this address/ };
    for (const [route, text] of Object.entries(routes)) {
      await visit(route);
      await browser.sees('.empty', text);
      await isUsable();
    }
  },

  async 'markup in metadata, references and the address is only text'() {
    const isInert = async () => assert.deepEqual(await browser.texts('main :is(img, script)'), []);
    await search(MARKUP);
    await browser.lists('[aria-label="Payments with this text"] td.lead a', ['refund-1', 'order-1']);
    assert.deepEqual(await browser.texts('h1'), [MARKUP]);
    await isInert();
    await isUsable();
    await visit('transactions/order-1');
    await browser.sees('[aria-label=Metadata] dd');
    assert.deepEqual(await browser.texts('[aria-label=Metadata] :is(dt, dd)'), [MARKUP, `${MARKUP}\\u{202e}`]);
    await isInert();
    await isUsable();
    await visit('transactions/%');
    await browser.sees('h1', /No such page/);
    // Even a bug could not turn data into markup. The browser complains about this attempt, which shows that complaints arrive.
    assert.deepEqual(browser.complaints, []);
    await assert.rejects(browser.run(markup => (document.body.innerHTML = markup), MARKUP), /TrustedHTML/);
    await until('the complaint', () => browser.complaints.length > 0);
    browser.complaints.length = 0;
  },

  async 'a move can be watched'() {
    const value = 'x'.repeat(30_000);
    // The first 32 KiB are copied at once, whatever the rate. Six more keys in s0 outlast the check.
    const shard = async () => (await report()).shards[0];
    const before = await until('the size of s0', () => shard().then(it => it.keys >= 0 && it));
    for (let at = 0; !((await shard()).keys >= before.keys + 6); at += 4) {
      await pay(`keys-${at}`, { writes: [0, 1, 2, 3].map(more => ({ key: `key-${at + more}`, put: value })) });
    }
    await search('s0');
    await browser.sees('[aria-label="Group g1"] .marked', /^0$/);
    await cluster.command('shard move s0 g2 --rate 1KiB --detach');
    await browser.sees('.banner', /Moving 1 shard from g1 to g2/);
    await browser.sees('[aria-label="Group g2"] .arriving', /^0$/);
    await browser.sees('[aria-label=Moves] tr', /s0 g1.*g2 Copy/);
    assert.equal(await browser.run(() => document.querySelectorAll('.arrows .flow').length), 1);
    await isUsable();
    await cluster.command('shard move s0 g2 --rate 64MiB');
    await browser.sees('[aria-label="Group g2"] .shard:not(.arriving)', /^0$/);
    await browser.sees('[aria-label=Events] tr', /Move.*Done 1 of 1 owner/);
  },

  async 'a reader signs in by the fragment, gets only its own ledger, and is signed out when the token is revoked'() {
    const token = await cluster.command('access token create auditor --role reader --ledgers 978 --names all');
    await until('the token', async () => (await cluster.once('GET', '/whoami', undefined, undefined, token)).status === 200);
    await browser.open(`${cluster.url}/#token=${token}`);
    await browser.sees('.user', /auditor/);
    await browser.sees('td a', /^order-1$/);
    assert.doesNotMatch((await browser.texts('main'))[0], /USD/);
    assert.equal(await browser.run(() => location.hash), '#/');
    assert.deepEqual(await browser.texts('.side nav a'), ['Payments', 'Ledgers', 'Keys']);
    await visit('keys');
    await browser.sees('.empty', /You may not read any keys/);
    await isUsable();
    await search('Hotel Aurora');
    await browser.sees('.empty', /Nothing found/);
    await cluster.command(`access token revoke ${token}`);
    await until('the revocation', async () => (await cluster.once('GET', '/whoami', undefined, undefined, token)).status === 401);
    await visit('ledgers/EUR');
    await browser.sees('.sign-in [role=alert]');
    assert.equal(await browser.run(() => sessionStorage.length), 0);
  },

  async 'the code of `drachma console` works once, and the page turns grey when its server is gone'() {
    localConsole = spawn(cluster.program, ['console', '--no-open'], { cwd: directory, stdio: ['ignore', 'pipe', 'ignore'] });
    const { value: url } = await createInterface(localConsole.stdout)[Symbol.asyncIterator]().next();
    await browser.open(url);
    await browser.sees('.banner', /Both groups are available/);
    const again = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ code: url.split('=')[1] }) };
    assert.equal((await fetch(new URL('v1/session', url), again)).status, 401);
    await browser.run(() => (document.body.className = 'old'));
    await browser.send('Page.reload');
    await browser.sees('body:not(.old) .banner', /Both groups are available/);
    localConsole.kill();
    await once(localConsole, 'exit');
    await browser.sees('[role=alert]', /No response.*This page shows the state of/);
    await browser.sees('.stale .banner', /Last known/);
  },

  async 'a dead node is told at a glance'() {
    await browser.open(`${cluster.url}/#token=${cluster.token}`);
    await cluster.command('node fail n3');
    await browser.sees('.banner.warn', /^n3 is down g2 has no redundancy\. Both groups are available/);
    await browser.sees('[aria-label="Group g2"] .node.bad', /n3 down/);
    await browser.sees('.warnings code', /drachma cluster health --may-stop/);
    await isUsable();
  },

  async 'without a quorum one can sign in, and sees what is in doubt'() {
    // Kills g2's majority under load until g1 is left holding a payment that g2 decides. The first round nearly always does.
    let round = 0;
    const held = await until('a transaction in doubt', async () => {
      if (round++) await cluster.command('node start n2');
      let sent = 0;
      const transfers = n => [leg('bank', CUSTOMERS[n % 12], '12.34'), leg('alice', 'bob', '0.01')];
      // Only its home knows the names in a plain payment.
      const conditions = [{ ledger: 'EUR', account: 'bob', at_most: '1000000000.00' }];
      const stop = cluster.load(24, n => [`load-${round}-${(sent = n)}`, { transfers: transfers(n), conditions }]);
      await until('payments', () => sent > 48);
      await cluster.command('node fail n2');
      await stop();
      return (await report()).in_doubt.data.find(it => it.home === 'g2');
    });
    await browser.open('about:blank');
    await browser.open(`${cluster.url}/#token=${cluster.token}`);
    await browser.sees('.banner.bad', /^g2 is unavailable .*in doubt, waiting for g2.*n2 and n3 are down/);
    await shoot(browser, 'in-doubt-overview');
    await isUsable();
    await visit('shards');
    await browser.sees('[aria-label=Events]', /Events are unknown/);
    await visit('in-doubt');
    await browser.sees('tbody tr', new RegExp(`^${held.id} .* 12\\.34 EUR bank.*customer:\\d+ and 1 more leg .*g2 is unavailable`));
    await shoot(browser, 'in-doubt');
    await isUsable();
    await visit(`transactions/${held.id}`);
    await browser.sees('.banner', /In doubt Not final/);
    await shoot(browser, 'in-doubt-transaction');
    await cluster.command('node start n2,n3');
    await visit('in-doubt');
    await browser.sees('.banner.good', /Nothing is stuck/);
  },

  async 'the console has asked only its own server, and no URL had a secret'() {
    assert.ok(browser.requests.some(url => url.includes('/v1/cluster')));
    assert.deepEqual(browser.requests.filter(url => !/^(http:\/\/127\.0\.0\.1:|blob:|data:)/.test(url) || url.includes('drm_')), []);
  },
};

async function cleanUp() {
  localConsole?.kill();
  await browser?.stop();
  for (const it of [cluster, sample]) if (it) await it.command('down').catch(() => {});
  rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
}

for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => cleanUp().finally(() => process.exit(130)));
try {
  browser = await Browser.start(process.argv[3], directory);
  if (sample) await showcase(browser, sample);
  await prepare();
  for (const [name, check] of Object.entries(checks)) {
    const start = Date.now();
    await check();
    assert.deepEqual(browser.complaints, [], 'the page has logged errors');
    console.log(`ok ${name} (${((Date.now() - start) / 1000).toFixed(1)} s)`);
  }
} catch (error) {
  console.error(error, browser?.complaints ?? '');
  process.exitCode = 1;
}
await cleanUp();
process.exit();
