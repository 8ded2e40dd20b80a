// Lets the callers of one client share a load. One of those that have missed leads a *flight*, and the others wait for its answer.
import { startsWith } from "./entries";

let clock = 0;

/** Orders the events of this process. */
export function tick(): number {
  return ++clock;
}

export interface Answer {
  value: Buffer | null;
  /** It reflects every invalidation before this tick. */
  asOf: number;
}

/** For each client, by their names. */
const current = new WeakMap<object, Map<string, Flight>>();

export class Flight {
  load?: { began: number; marker?: Buffer; overdueAt: number };
  readonly #all: Map<string, Flight>;
  readonly #name: string;
  readonly #followers = new Set<(answer?: Answer) => void>();

  constructor(client: object, name: string) {
    this.#all = current.get(client) ?? new Map();
    this.#name = name;
    current.set(client, this.#all);
  }

  /** Returns the flight to wait for, or this one, which the caller then has to lead and to end. */
  join(began: number, marker: Buffer | null): Flight {
    const other = this.#all.get(this.#name);
    if (other?.isWorthWaiting(began, marker)) return other;
    this.#all.set(this.#name, this);
    return this;
  }

  /** Whether a marker that was read from the key proves that nothing had invalidated the load by then. */
  hasLease(marker: Buffer | null): boolean {
    return this.load?.marker !== undefined && marker !== null && startsWith(marker, this.load.marker);
  }

  isWorthWaiting(began: number, marker: Buffer | null): boolean {
    if (!this.load) return true;
    const isRevoked = this.load.marker !== undefined && this.load.began < began && !this.hasLease(marker);
    return !isRevoked && performance.now() < this.load.overdueAt;
  }

  /** Resolves to nothing if the time is over, or if the leader has failed. */
  wait(ms: number): Promise<Answer | undefined> {
    return new Promise((resolve) => {
      const wake = (answer?: Answer) => {
        clearTimeout(timer);
        this.#followers.delete(wake);
        resolve(answer);
      };
      const timer = setTimeout(wake, Math.max(ms, 1));
      this.#followers.add(wake);
    });
  }

  end(answer?: Answer): void {
    if (this.#all.get(this.#name) === this) this.#all.delete(this.#name);
    // Each gets a copy, since a Buffer can be changed.
    for (const wake of this.#followers) wake(answer && { ...answer, value: answer.value && Buffer.from(answer.value) });
  }
}
