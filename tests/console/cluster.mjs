// A cluster of real processes, driven by the command line and the HTTP API.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { promisify } from 'node:util';

import { until } from './browser.mjs';

const isFree = port => new Promise(resolve => {
  const server = createServer().on('error', () => resolve(false));
  server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)));
});

export class Cluster {
  constructor(program, directory) {
    Object.assign(this, { program, directory });
  }

  /** Starts it with some `cluster.toml`, except for the ports. `groups` has the numbers of each group's nodes. */
  async start(name, groups, more) {
    const nodes = [...new Set(groups.flat())];
    // Below the ports that the Rust tests reserve meanwhile. HTTP counts down from the base, and the nodes count up.
    const base = await until('free ports', async () => {
      const port = randomInt(9_500, 10_200);
      return (await Promise.all(nodes.flatMap(node => [port - node, port + node - 1]).map(isFree))).every(Boolean) && port;
    });
    writeFileSync(`${this.directory}/cluster.toml`, [
      `[cluster]\nname = "${name}"\nbase_port = ${base}\n[tls]`,
      ...nodes.map(node => `[[node]]\nid = "n${node}"`),
      ...groups.map((members, at) => `[[group]]\nid = "g${at + 1}"\nnodes = ${JSON.stringify(members.map(node => `n${node}`))}`),
      more,
    ].join('\n'));
    await this.command('up --detach');
    this.url = `http://127.0.0.1:${base - 1}`;
    this.token = readFileSync(`${this.directory}/data/tls/owner.token`, 'utf8').trim();
  }

  async command(line) {
    return (await promisify(execFile)(this.program, line.split(' '), { cwd: this.directory })).stdout.trim();
  }

  /** One request to n1. */
  async once(method, path, body, key, token = this.token) {
    const headers = { Authorization: `Bearer ${token}`, 'Content-Type': 'application/json', ...(key && { 'Idempotency-Key': key }) };
    const response = await fetch(`${this.url}/v1${path}`, { method, headers, body: JSON.stringify(body) });
    return { status: response.status, body: await response.json() };
  }

  /** Repeats a request until its result is known, and checks its status. */
  async expect(statuses, ...request) {
    const { status, body } = await until(request[1], async () => {
      const response = await this.once(...request);
      return response.status !== 429 && response.status !== 503 && response;
    });
    assert.ok([statuses].flat().includes(status), `${request[1]}: ${status} ${JSON.stringify(body)}`);
    return body;
  }

  /**
   * Sends payments from several clients until the returned function is called, which waits for their last responses. `payment` makes
   * the key and the body of the n-th one.
   */
  load(clients, payment) {
    let [isRunning, sent] = [true, 0];
    const running = Array.from({ length: clients }, async () => {
      while (isRunning) {
        const [key, body] = await payment(sent++);
        await this.once('POST', '/transactions', body, key).catch(() => (isRunning = false));
      }
    });
    return () => {
      isRunning = false;
      return Promise.all(running);
    };
  }
}
