// Bounds a client's attempts, however many calls wait. docs/guides/http.md#generate-a-client explains the rules.

const FIRST_PAUSE_MS = 50;
const LONGEST_PAUSE_MS = 2_000;

/** Random pauses that double. */
export class Backoff {
  #nominalMs = FIRST_PAUSE_MS;

  next(): number {
    const ms = (this.#nominalMs * (1 + Math.random())) / 2;
    this.#nominalMs = Math.min(2 * this.#nominalMs, LONGEST_PAUSE_MS);
    return ms;
  }
}

/** A call in a queue, which is a ring. */
class Waiter {
  older: Waiter = this;
  newer: Waiter = this;

  constructor(readonly grant = () => {}) {}

  leave(): void {
    this.older.newer = this.newer;
    this.newer.older = this.older;
    this.older = this.newer = this;
  }
}

/** The slots for one kind of attempt. Each is free, taken or closed. */
export class Pool {
  closed = 0;
  readonly #size: number;
  #free: number;
  readonly #ends = new Waiter();
  #servesNewest = false;

  constructor(size: number) {
    this.#size = this.#free = size;
  }

  get isCrowded(): boolean {
    return 2 * this.#free < this.#size;
  }

  /** Takes a slot if one is free. */
  take(): boolean {
    if (this.#free === 0) return false;
    this.#free--;
    return true;
  }

  /** Calls `grant` once it has taken a slot. The returned function leaves the queue. */
  enqueue(grant: () => void): () => void {
    const waiter = new Waiter(grant);
    waiter.older = this.#ends.older;
    waiter.newer = this.#ends;
    waiter.older.newer = this.#ends.older = waiter;
    return () => waiter.leave();
  }

  /** Serves the oldest and the newest call by turns, so that none starves, and a new one need not wait for a backlog. */
  release(): void {
    const waiter = this.#servesNewest ? this.#ends.older : this.#ends.newer;
    if (waiter === this.#ends) return void this.#free++;
    this.#servesNewest = !this.#servesNewest;
    waiter.leave();
    waiter.grant();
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
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(concurrency: number) {
    const quarter = Math.max(Math.floor(concurrency / 4), 1);
    this.first = new Pool(concurrency);
    this.retries = new Pool(quarter);
    this.changes = new Pool(quarter);
    this.#pools = [this.first, this.retries, this.changes];
  }

  /** Ends an attempt with a final answer. Concurrency thus doubles with each round trip after an outage. */
  answered(pool: Pool): void {
    this.#backoff = new Backoff();
    pool.release();
    this.#reopen();
  }

  /** Ends an attempt that has failed. `askedMs` is its `Retry-After`. */
  close(pool: Pool, askedMs: number): void {
    pool.closed++;
    this.#askedMs = Math.min(askedMs, LONGEST_PAUSE_MS);
    this.#schedule();
  }

  #reopen(): void {
    for (const pool of this.#pools) {
      if (pool.closed === 0) continue;
      pool.closed--;
      pool.release();
    }
  }

  #schedule(): void {
    if (this.#timer !== undefined || this.#pools.every((pool) => pool.closed === 0)) return;
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.#reopen();
      this.#schedule();
    }, this.#askedMs + this.#backoff.next());
    // Waiting calls keep the process alive with their own timers. Only Node.js has this method.
    this.#timer.unref?.();
  }
}
