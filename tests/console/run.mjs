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
const CONTROLS = ['link', 'button', 'textbox', 'searchbox', 'combobox', 'slider', 'image'];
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
    await browser.sees('.banner', /All 2 groups serve/);
    await browser.sees('.figure', /Nodes up 3 of 3/);
    await browser.sees('[aria-label="Group g2"]', /Serving.*leader.*4 shards/);
    await until('a rate and a latency', async () => (await browser.texts('.idle')).length === 0);
    const rejections = async () => (await cluster.expect(200, 'GET', '/cluster?activity=600')).activity.data.reduce((sum, it) => sum + it.rejected, 0);
    await until('the one rejection', async () => (await rejections()) === 1);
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
    await browser.sees('.figure', /Sum of all balances 0\.00 EUR Balanced/);
    await browser.sees('tfoot', /Total 16 /);
    await browser.sees('td a', /alice/);
    await isUsable();
    await browser.tabTo(/^Code 2/);
    await browser.press('Enter');
    await until('the accounts with code 2', async () => String(await browser.texts('[aria-label=Accounts] td a')) === 'bank');
    await search('alice');
    await browser.sees('.figure', /Available 123,456,789,012,345,678,865\.03 EUR/);
    await browser.sees('.figure', /Held 15\.00 EUR/);
    await browser.sees('[aria-label="Open holds"] tr', /auth-1 alice.*bob .* in 1 d.* 15\.00/);
    await browser.sees('[aria-label=Statement] tbody tr:first-child', /capture-2 bob .*−6\.00 123,456,789,012,345,678,880\.03/);
    await isUsable();
  },

  async 'a statement has pages, a period and a CSV file'() {
    await search('EUR/bank');
    await browser.sees('[aria-label=Statement] footer', /100 so far/);
    await browser.tabTo(/^CSV$/);
    await browser.press('Enter');
    await until('the download', () => readdirSync(directory).includes('EUR-bank.csv'));
    assert.equal(readFileSync(`${directory}/EUR-bank.csv`, 'utf8').trim().split('\n').length, 1 + 101);
    await browser.run(() => document.querySelector('[aria-label=Statement] footer button').click());
    await browser.sees('[aria-label=Statement] tbody tr:nth-child(101)', /deposit alice/);
    await browser.run(() => Object.assign(document.querySelector('[name=until]'), { value: '2001-01-01' }).focus());
    await browser.tabTo(/^Show$/);
    await browser.press('Enter');
    await browser.sees('[aria-label=Statement]', /Closing 0\.00 Complete No entries/);
  },

  async 'transactions show their outcome, the failing leg, captures and reversals'() {
    await search('-order-2');
    await browser.sees('.banner', /Rejected: insufficient funds \(bob\) Final/);
    await browser.sees('tr.failing', /^2\. Transfer bob.*999\.00 EUR/);
    await isUsable();
    await search('auth-2');
    await browser.sees('.facts', /Hold Captured by capture-2/);
    await browser.sees('tbody tr', /Hold alice.*6\.00 7\.00 EUR/);
    await search('order-1');
    await browser.sees('.facts', /User owner Groups g\d \(home\).*Reversed by refund-1/);
    await visit('transactions/late-1');
    await browser.sees('.banner', /Not found yet Not final/);
    await pay('late-1', { transfers: [leg('alice', 'bob', '1.00')] });
    await browser.sees('.banner', /Committed/);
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

  async 'markup in metadata, references and the address is only text (H15)'() {
    const isInert = async () => assert.deepEqual(await browser.texts('main :is(img, script)'), []);
    await search(MARKUP);
    await browser.sees('.hits', /order-1/);
    await browser.sees('.hits', /refund-1/);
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
    // The first 32 KiB are copied at once, whatever the rate. Six keys in s0 outlast the check.
    for (let at = 0; !((await report()).shards[0].keys >= 6); at += 4) {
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

  async 'a reader signs in by the fragment, gets only ledgers, and is signed out when the token is revoked'() {
    const token = await cluster.command('token create auditor --role reader');
    await until('the token', async () => (await cluster.once('GET', '/whoami', undefined, undefined, token)).status === 200);
    await browser.open(`${cluster.url}/#token=${token}`);
    await browser.sees('.user', /auditor/);
    await browser.sees('td a', /EUR/);
    assert.equal(await browser.run(() => location.hash), '#/');
    assert.deepEqual(await browser.texts('.side nav a'), ['Ledgers']);
    await cluster.command(`token revoke ${token}`);
    await until('the revocation', async () => (await cluster.once('GET', '/whoami', undefined, undefined, token)).status === 401);
    await visit('ledgers/EUR');
    await browser.sees('.sign-in [role=alert]');
    assert.equal(await browser.run(() => sessionStorage.length), 0);
  },

  async 'the code of `drachma console` works once, and the page turns grey when its server is gone'() {
    localConsole = spawn(cluster.program, ['console', '--no-open'], { cwd: directory, stdio: ['ignore', 'pipe', 'ignore'] });
    const { value: url } = await createInterface(localConsole.stdout)[Symbol.asyncIterator]().next();
    await browser.open(url);
    await browser.sees('.banner', /All 2 groups serve/);
    const again = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ code: url.split('=')[1] }) };
    assert.equal((await fetch(new URL('v1/session', url), again)).status, 401);
    await browser.run(() => (document.body.className = 'old'));
    await browser.send('Page.reload');
    await browser.sees('body:not(.old) .banner', /All 2 groups serve/);
    localConsole.kill();
    await once(localConsole, 'exit');
    await browser.sees('[role=alert]', /No response.*This page shows the state of/);
    await browser.sees('.stale .banner', /Last known/);
  },

  async 'a dead node is told at a glance'() {
    await browser.open(`${cluster.url}/#token=${cluster.token}`);
    await cluster.command('fail n3');
    await browser.sees('.banner.warn', /^n3 is down g2 survives no further failure\. All 2 groups serve/);
    await browser.sees('[aria-label="Group g2"] .node.bad', /n3 down/);
    await browser.sees('.warnings code', /drachma health --may-stop/);
    await isUsable();
  },

  async 'without a quorum one can sign in, and sees what is in doubt (H17)'() {
    // Kills g2's majority under load until g1 is left holding a payment that g2 decides. The first round nearly always does.
    let round = 0;
    const held = await until('a transaction in doubt', async () => {
      if (round++) await cluster.command('start n2');
      let sent = 0;
      const stop = cluster.load(24, n => [`load-${round}-${(sent = n)}`, { transfers: [leg('bank', CUSTOMERS[n % 12], '12.34'), leg('alice', 'bob', '0.01')] }]);
      await until('payments', () => sent > 48);
      await cluster.command('fail n2');
      await stop();
      return (await report()).in_doubt.data.find(it => it.home === 'g2');
    });
    await browser.open('about:blank');
    await browser.open(`${cluster.url}/#token=${cluster.token}`);
    await browser.sees('.banner.bad', /^g2 does not serve .*in doubt, waiting for g2.*n2 and n3 are down/);
    await shoot(browser, 'in-doubt-overview');
    await isUsable();
    await visit('shards');
    await browser.sees('[aria-label=Events]', /Events are unknown/);
    await visit('in-doubt');
    await browser.sees('tbody tr', new RegExp(`^${held.id} .* 12\\.34 EUR bank.*customer:\\d+ and 1 more leg .*g2 does not serve`));
    await shoot(browser, 'in-doubt');
    await isUsable();
    await visit(`transactions/${held.id}`);
    await browser.sees('.banner', /In doubt Not final/);
    await shoot(browser, 'in-doubt-transaction');
    await cluster.command('start n2,n3');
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
