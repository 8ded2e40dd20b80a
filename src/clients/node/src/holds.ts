// What keeps back the writes of all clients to a cluster: connections that close with a write, and abandoned steps.
// There are no more holds than there were connections, since no write begins while one is there.
import type { Route } from "./link";

/** By the cluster's id, oldest first. No list is empty. */
const holds = new Map<string, Hold[]>();
/** Each is called once, at the next change. */
export const waiters = new Set<() => void>();

export function wakeWaiters(): void {
  const woken = [...waiters];
  waiters.clear();
  for (const wake of woken) wake();
}

export class Hold {
  /** Tries to end the hold through the addresses of a client that waits for it. */
  settle?: (route: Route) => void;
  onRelease?: () => void;
  isReleased = false;
  readonly #clusterId: string;
  #limit?: NodeJS.Timeout;

  constructor(clusterId: string) {
    this.#clusterId = clusterId;
    holds.set(clusterId, [...(holds.get(clusterId) ?? []), this]);
  }

  /** Replaces an earlier limit. The timer doesn't keep the process alive. */
  releaseAfter(ms: number): void {
    clearTimeout(this.#limit);
    this.#limit = setTimeout(() => this.release(), ms).unref();
  }

  release(): void {
    if (this.isReleased) return;
    const rest = holds.get(this.#clusterId)?.filter((hold) => hold !== this) ?? [];
    if (rest.length > 0) holds.set(this.#clusterId, rest);
    else holds.delete(this.#clusterId);
    this.isReleased = true;
    clearTimeout(this.#limit);
    this.onRelease?.();
    wakeWaiters();
  }
}

/** What a write has to wait for, if anything. A connection with a hold of its `own` waits only for older ones. */
export function holdsBefore(clusterId: string, own?: Hold): Hold[] | undefined {
  const all = holds.get(clusterId);
  const position = all && own ? all.indexOf(own) : -1;
  if (position < 0) return all;
  return position > 0 ? all?.slice(0, position) : undefined;
}

export function releaseAll(clusterId: string): void {
  for (const hold of holds.get(clusterId) ?? []) hold.release();
}
