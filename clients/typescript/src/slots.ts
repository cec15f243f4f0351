// Bounds a client's attempts, however many calls wait. docs/guides/http.md#generate-a-client explains the rules.
//
// No call depends on another call's timers or promises, because platforms such as Cloudflare Workers drop them when
// their request ends. So there is no shared timer, slots are leased, and each waiting call checks the clock itself.

const FIRST_PAUSE_MS = 50;
const LONGEST_PAUSE_MS = 2_000;
const SHORTEST_POLL_MS = 25;
/** A call that is this late is presumed dead. */
const GRACE_MS = 1_000;

/** Random pauses that double. */
export class Backoff {
  #nominalMs = FIRST_PAUSE_MS;

  next(): number {
    const ms = (this.#nominalMs * (1 + Math.random())) / 2;
    this.#nominalMs = Math.min(2 * this.#nominalMs, LONGEST_PAUSE_MS);
    return ms;
  }
}

/** A call's claim to a slot. It waits in a queue, which is a ring, and then holds the slot. */
export class Lease {
  older: Lease = this;
  newer: Lease = this;
  /** When its call is presumed dead. */
  expiresAt = 0;
  /** Ends the call's wait early. It runs in another call, so it may only resolve a promise. */
  wake = () => {};

  constructor(readonly pool: Pool) {}

  /** Promises to use it again within this time. */
  renew(ms: number): void {
    this.expiresAt = performance.now() + ms + GRACE_MS;
  }
}

/** The slots for one kind of attempt. Each is free, held or closed. */
export class Pool {
  closed = 0;
  readonly #size: number;
  readonly #held = new Set<Lease>();
  readonly #ends = new Lease(this);
  #waiting = 0;
  #servesNewest = false;

  constructor(size: number) {
    this.#size = size;
  }

  get #free(): number {
    return this.#size - this.#held.size - this.closed;
  }

  get isCrowded(): boolean {
    return 2 * this.#free < this.#size;
  }

  /** How long a waiting call may sleep. The more calls wait, the less often each has to look. */
  get pollMs(): number {
    return SHORTEST_POLL_MS + Math.random() * Math.min(2 * this.#waiting, 10 * LONGEST_PAUSE_MS);
  }

  /** Whether the lease has a slot now. If not, it is in the queue. */
  take(lease: Lease): boolean {
    if (this.#held.has(lease)) return true;
    lease.renew(0);
    if (lease.newer === lease) {
      lease.older = this.#ends.older;
      lease.newer = this.#ends;
      lease.older.newer = this.#ends.older = lease;
      this.#waiting++;
    }
    if (this.#free === 0) {
      const now = performance.now();
      for (const held of this.#held) if (held.expiresAt < now) this.#held.delete(held);
    }
    this.serve();
    return this.#held.has(lease);
  }

  /** Gives up a slot, or a place in the queue. */
  release(lease: Lease): void {
    this.#dequeue(lease);
    this.#held.delete(lease);
    this.serve();
  }

  /** Takes the lease's slot out of use. */
  close(lease: Lease): void {
    if (this.#held.delete(lease)) this.closed++;
  }

  /** Serves the oldest and the newest call by turns, so that none starves, and a new one need not wait for a backlog. */
  serve(): void {
    while (this.#free > 0 && this.#waiting > 0) {
      const lease = this.#servesNewest ? this.#ends.older : this.#ends.newer;
      this.#dequeue(lease);
      // If its call is only late, it joins the queue again.
      if (lease.expiresAt < performance.now()) continue;
      this.#servesNewest = !this.#servesNewest;
      this.#held.add(lease);
      lease.renew(0);
      lease.wake();
    }
  }

  #dequeue(lease: Lease): void {
    if (lease.newer === lease) return;
    lease.older.newer = lease.newer;
    lease.newer.older = lease.older;
    lease.older = lease.newer = lease;
    this.#waiting--;
  }
}

/** A client's pools, and the one back-off that reopens their closed slots. */
export class Slots {
  readonly first: Pool;
  readonly retries: Pool;
  readonly changes: Pool;
  readonly #pools: Pool[];
  #backoff = new Backoff();
  #askedMs = 0;
  /** When the next closed slot of each pool reopens. */
  #reopenAt = Infinity;

  constructor(concurrency: number) {
    const quarter = Math.max(Math.floor(concurrency / 4), 1);
    this.first = new Pool(concurrency);
    this.retries = new Pool(quarter);
    this.changes = new Pool(quarter);
    this.#pools = [this.first, this.retries, this.changes];
  }

  /** Reopens the slots that are due, and then does what `Pool.take` does. */
  take(lease: Lease): boolean {
    while (this.#reopenAt <= performance.now()) {
      this.#reopen();
      const isAnyClosed = this.#pools.some((pool) => pool.closed > 0);
      this.#reopenAt += isAnyClosed ? this.#askedMs + this.#backoff.next() : Infinity;
    }
    return lease.pool.take(lease);
  }

  /** Ends an attempt with a final answer. Concurrency thus doubles with each round trip after an outage. */
  answered(lease: Lease): void {
    this.#backoff = new Backoff();
    lease.pool.release(lease);
    this.#reopen();
  }

  /** Ends an attempt that has failed. `askedMs` is its `Retry-After`. */
  close(lease: Lease, askedMs: number): void {
    lease.pool.close(lease);
    this.#askedMs = Math.min(askedMs, LONGEST_PAUSE_MS);
    if (this.#reopenAt === Infinity) this.#reopenAt = performance.now() + this.#askedMs + this.#backoff.next();
  }

  #reopen(): void {
    for (const pool of this.#pools) {
      if (pool.closed === 0) continue;
      pool.closed--;
      pool.serve();
    }
  }
}
