// Saves pictures of the console in the directory that DRACHMA_SCREENSHOTS names. Without that variable it does nothing.

import { mkdirSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';

import { until } from './browser.mjs';
import { Cluster } from './cluster.mjs';

const TARGET = process.env.DRACHMA_SCREENSHOTS;
/** The milliseconds of load before the first picture, so that the charts have lines. */
const LOAD = 40_000;
const DEVICES = { '': {}, '-dark': { theme: 'dark' }, '-phone': { width: 390, height: 844, scale: 2 } };

const SETTINGS = `[placement]\nshards = 24\n[data_set]\naccounts = 120000\ninitial_balance = 10
[timers]\nheartbeat = "200ms"\nleader_timeout = "2s"\ndeadline = "20s"`;
const CUSTOMERS = ['alice', 'carol', 'dave', 'erin', 'frank', 'grace', 'heidi', 'ivan', 'judy'].map(name => `customer:${name}`);
const SELLERS = ['bob', 'peggy', 'rupert', 'sybil'].map(name => `seller:${name}`);

const leg = (from, to, amount) => ({ ledger: 'EUR', from, to, amount });

/** Saves the open page as NAME.png, NAME-dark.png and NAME-phone.png. */
export async function shoot(browser, name) {
  if (!TARGET) return;
  mkdirSync(TARGET, { recursive: true });
  await until('the page to load', async () => (await browser.texts('.loading')).length === 0);
  // A check may have chosen a theme.
  await browser.run(() => (document.documentElement.dataset.theme = ''));
  for (const [suffix, device] of Object.entries(DEVICES)) {
    await browser.device(device);
    // Lets transitions end.
    await pause(500);
    await browser.screenshot(`${TARGET}/${name}${suffix}.png`);
  }
  await browser.device({});
}

/** Opens the books of a marketplace, and starts its orders. Returns the function that stops them. */
async function trade(cluster) {
  const pay = (key, body, status = 201, path = '') => cluster.expect(status, 'POST', `/transactions${path}`, body, key);
  const [alice, bob] = [CUSTOMERS[0], SELLERS[0]];
  await cluster.expect([200, 201], 'PUT', '/ledgers/EUR', { number: 978, scale: 2 });
  const accounts = [{ name: 'bank', rule: 'none', code: 1 }, ...CUSTOMERS.map(name => ({ name, code: 2 })),
    ...SELLERS.map(name => ({ name, code: 3 })), { name: 'fees', code: 4 }];
  await pay('opening', { create: accounts.map(it => ({ ledger: 'EUR', ...it })), transfers: CUSTOMERS.map(name => leg('bank', name, '250000.00')) });
  await pay('auth-9', { hold: { seconds: 604_800 }, transfers: [leg(alice, bob, '15.00')] });
  await pay('order-4711', { reference: 'inv-88', metadata: { basket: 'b7', channel: 'web' }, transfers: [leg(alice, bob, '20.00'), leg(alice, 'fees', '0.20')] });
  await pay('refund-1', { amounts: ['5.00', '0.00'] }, 201, '/order-4711/reverse');
  await pay('order-4712', { reference: 'inv-89', transfers: [leg(alice, 'fees', '0.20'), leg(bob, alice, '950.00')] }, 402);
  return cluster.load(4, async n => {
    await pause(60 + 25 * Math.sin(Date.now() / 5000));
    const [from, amount] = [CUSTOMERS[n % CUSTOMERS.length], n % 41 === 5 ? '990000.00' : `${3 + ((n * 37) % 60)}.${10 + ((n * 7) % 90)}`];
    return [`order-${5000 + n}`, { reference: `inv-${100 + n}`, transfers: [leg(from, SELLERS[n % SELLERS.length], amount), leg(from, 'fees', '0.20')] }];
  });
}

/** The cluster for the pictures. That of the checks has a group with one node, so it does not look healthy. */
export const sampleCluster = (program, directory) => TARGET && new Cluster(program, `${directory}/sample`);

/** Takes all pictures but those of transactions in doubt, which the checks take. */
export async function showcase(browser, cluster) {
  const show = async (name, route, ...sign) => {
    await browser.open(`${cluster.url}/#/${route}`);
    await browser.sees(...sign);
    await shoot(browser, name);
  };
  mkdirSync(cluster.directory);
  await cluster.start('shop', [[1, 2, 3], [2, 3, 1], [3, 1, 2]], SETTINGS);
  const stop = await trade(cluster);
  await pause(LOAD);
  await browser.open(`${cluster.url}/#token=${cluster.token}`);
  await browser.sees('.banner', /All 3 groups serve/);
  await shoot(browser, 'overview');
  await show('ledger', 'ledgers/EUR', '.figure', /Sum of all balances/);
  await show('account', `ledgers/EUR/accounts/${CUSTOMERS[0]}`, '[aria-label=Statement] tbody tr');
  await show('transaction', 'transactions/order-4711', '.banner', /Committed/);
  await show('transaction-rejected', 'transactions/order-4712', '.banner', /Rejected/);
  await cluster.command('shard move s0-s3 g3 --rate 1KiB --detach');
  await show('move', 'shards', '[aria-label=Moves] tr', /Copy/);
  await show('move-overview', '', 'h1', /Overview/);
  await cluster.command('shard move s0-s3 g3 --rate 64MiB');
  await cluster.command('fail n3');
  await show('dead-node', '', '.banner.warn', /^n3 is down/);
  await stop();
  await browser.open('about:blank');
  await cluster.command('down');
}
