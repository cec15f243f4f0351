// A headless Chromium, controlled through its DevTools pipe, so that it needs no driver and no package.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';

/** Only a failing test waits this long. */
const TIMEOUT = 90_000;
const KEY_CODES = { Tab: 9, Enter: 13, End: 35, Home: 36, ArrowLeft: 37 };

/** Repeats `check` until it returns something true, and returns that. */
export async function until(what, check) {
  for (const end = Date.now() + TIMEOUT; Date.now() < end; await pause(100)) {
    const result = await check();
    if (result) return result;
  }
  throw new Error(`timed out waiting for ${what}`);
}

export class Browser {
  /** Exceptions, violations of the content security policy, and everything else that the page has logged. */
  complaints = [];
  /** The URLs that the page has requested. */
  requests = [];
  #process;
  #session;
  #calls = new Map();
  #lastCall = 0;

  static async start(program, directory) {
    const browser = new Browser();
    const flags = ['--headless', '--remote-debugging-pipe', '--disable-gpu', '--disable-dev-shm-usage', '--hide-scrollbars',
      '--disable-background-networking', '--disable-extensions', '--no-first-run', '--no-proxy-server', `--user-data-dir=${directory}/profile`];
    // Otherwise Chromium does not run as root.
    if (process.getuid() === 0) flags.push('--no-sandbox');
    const child = (browser.#process = spawn(program, flags, { stdio: ['ignore', 'ignore', 'ignore', 'pipe', 'pipe'] }));
    child.on('exit', () => browser.#calls.forEach(call => call({ error: { message: 'the browser has exited' } })));
    let rest = '';
    child.stdio[4].setEncoding('utf8').on('data', text => {
      const messages = (rest + text).split('\0');
      rest = messages.pop();
      messages.forEach(message => browser.#receive(JSON.parse(message)));
    });
    await browser.send('Browser.setDownloadBehavior', { behavior: 'allow', downloadPath: directory });
    const { targetId } = await browser.send('Target.createTarget', { url: 'about:blank' });
    browser.#session = (await browser.send('Target.attachToTarget', { targetId, flatten: true })).sessionId;
    for (const domain of ['Runtime', 'Log', 'Network']) await browser.send(`${domain}.enable`);
    await browser.send('Emulation.setFocusEmulationEnabled', { enabled: true });
    await browser.device({});
    return browser;
  }

  #receive({ id, method, params, ...response }) {
    this.#calls.get(id)?.(response);
    this.#calls.delete(id);
    if (method === 'Network.requestWillBeSent') this.requests.push(params.request.url);
    if (method === 'Runtime.exceptionThrown') this.complaints.push(JSON.stringify(params.exceptionDetails));
    if (method === 'Runtime.consoleAPICalled') this.complaints.push(JSON.stringify(params.args));
    // Chromium logs every problem response of the API, which the console expects and shows. It fetches the icon at any time,
    // also after a test has stopped the server.
    const isExpected = ({ level, source, url, text }) =>
      level === 'verbose' || (source === 'network' && (url?.includes('/v1/') || (url?.endsWith('/icon.svg') && text.includes('net::ERR_'))));
    if (method === 'Log.entryAdded' && !isExpected(params.entry)) this.complaints.push(`${params.entry.text} ${params.entry.url}`);
  }

  send(method, params = {}) {
    const id = ++this.#lastCall;
    this.#process.stdio[3].write(`${JSON.stringify({ id, method, params, sessionId: this.#session })}\0`);
    return new Promise((resolve, reject) => {
      setTimeout(() => reject(new Error(`${method}: no response`)), TIMEOUT).unref();
      this.#calls.set(id, ({ result, error }) => (error ? reject(new Error(`${method}: ${error.message}`)) : resolve(result)));
    });
  }

  async device({ width = 1440, height = 900, theme = 'light', scale = 1 }) {
    await this.send('Emulation.setDeviceMetricsOverride', { width, height, deviceScaleFactor: scale, mobile: false });
    await this.send('Emulation.setEmulatedMedia', { features: [{ name: 'prefers-color-scheme', value: theme }] });
  }

  open(url) {
    return this.send('Page.navigate', { url });
  }

  /** Calls a function in the page, with arguments that JSON can express. */
  async run(script, ...args) {
    const expression = `(${script})(...${JSON.stringify(args)})`;
    const { result, exceptionDetails } = await this.send('Runtime.evaluate', { expression, returnByValue: true, awaitPromise: true });
    if (exceptionDetails) throw new Error(exceptionDetails.exception?.description ?? exceptionDetails.text);
    return result.value;
  }

  /** The text of each element that matches, on one line. */
  texts(selector) {
    return this.run(it => [...document.querySelectorAll(it)].map(element => element.innerText.replace(/\s+/g, ' ').trim()), selector);
  }

  /** Waits until an element has a text that matches. */
  async sees(selector, pattern = /(?:)/) {
    let texts;
    // A page that is being replaced runs no script.
    const check = async () => (texts = await this.texts(selector).catch(() => [])).some(text => pattern.test(text));
    await until(`${pattern} in ${selector}`, check).catch(async error => {
      throw new Error(`${error.message}; found ${JSON.stringify(texts)} on this page: ${await this.texts('body')}`);
    });
  }

  async press(key) {
    const text = key === 'Enter' ? '\r' : key.length === 1 ? key : undefined;
    for (const type of ['keyDown', 'keyUp']) await this.send('Input.dispatchKeyEvent', { type, key, text, windowsVirtualKeyCode: KEY_CODES[key] });
  }

  /** Types into the focused element, and presses Enter. */
  async enter(text) {
    await this.send('Input.insertText', { text });
    await this.press('Enter');
  }

  /** Clicks the first element whose text matches, once there is one. */
  async click(selector, pattern) {
    const click = (it, source) => {
      const found = [...document.querySelectorAll(it)].find(element => new RegExp(source).test(element.innerText));
      found?.focus();
      found?.click();
      return Boolean(found);
    };
    await until(`${pattern} in ${selector}`, () => this.run(click, selector, pattern.source));
  }

  /** Changes the field with this name, as a user does, once there is one. */
  async fill(name, value) {
    await this.sees(`main [name=${name}]`);
    return this.run((it, text) => Object.assign(document.querySelector(`main [name=${it}]`), { value: text }).dispatchEvent(new Event('change')), name, value);
  }

  /** Waits until the elements that match have exactly these texts. */
  async lists(selector, wanted) {
    let texts;
    await until(`${wanted} in ${selector}`, async () => String((texts = await this.texts(selector))) === String(wanted)).catch(async error => {
      throw new Error(`${error.message}; found ${texts} on this page: ${await this.texts('body')}`);
    });
  }

  /** The label or text of the focused element. */
  focused() {
    return this.run(() => document.activeElement.ariaLabel ?? (document.activeElement === document.body ? '' : document.activeElement.textContent));
  }

  /** Presses Tab until the focus is on an element whose name matches. */
  async tabTo(pattern) {
    for (let presses = 0; presses < 400; presses++) {
      await this.press('Tab');
      if (pattern.test(await this.focused())) return;
    }
    throw new Error(`the keyboard does not reach ${pattern}`);
  }

  async screenshot(file) {
    writeFileSync(file, (await this.send('Page.captureScreenshot')).data, 'base64');
  }

  async stop() {
    if (this.#process.exitCode !== null || this.#process.signalCode) return;
    this.#process.kill();
    await once(this.#process, 'exit');
  }
}
