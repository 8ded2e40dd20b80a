// Has a node settle a step that its connection has left, so that it can't overtake a later write.
import { setTimeout as sleep } from "node:timers/promises";
import type { Cluster } from "./cluster";
import { type Hold, wakeWaiters } from "./holds";
import { Link, PAUSE_MS, type Route, SILENCE_MS, type Step } from "./link";

/** After this, the cluster may have forgotten the step too. */
export const FORGET_MS = 600_000;
const FIRST_GREETING_MS = 250;
/** For how long an abandoned step keeps the process alive. */
const LINGER_MS = 3000;

class Abandoned {
  readonly #clusterId: string;
  readonly #step: Step;
  readonly #address: string;
  readonly #hold: Hold;
  /** The clients through whose addresses it is trying, and until when. */
  readonly #ends = new Map<Cluster, number>();

  constructor(clusterId: string, step: Step, address: string, hold: Hold) {
    this.#clusterId = clusterId;
    this.#step = step;
    this.#address = address;
    this.#hold = hold;
  }

  settle(route: Route, ms: number): void {
    const end = this.#ends.get(route.cluster);
    this.#ends.set(route.cluster, Math.max(end ?? 0, performance.now() + ms));
    if (end === undefined) void this.#keepTrying(route);
  }

  async #keepTrying(route: Route): Promise<void> {
    const { cluster } = route;
    const known = cluster.known();
    let address = known.includes(this.#address) ? this.#address : cluster.preferred;
    for (let tries = 1; !this.#hold.isReleased && performance.now() < (this.#ends.get(cluster) ?? 0); tries++) {
      if (await this.#ask(route, address, tries <= known.length ? FIRST_GREETING_MS : SILENCE_MS)) this.#hold.release();
      else if (tries > 1) await sleep(PAUSE_MS, undefined, { ref: false });
      address = cluster.after(address);
    }
    this.#ends.delete(cluster);
  }

  /** Returns whether the step is settled. */
  #ask(route: Route, address: string, greetingMs: number): Promise<boolean> {
    return new Promise((resolve) => {
      const finish = () => {
        link.close();
        resolve(true);
      };
      const listener = {
        onGreeted: () => (route.cluster.id === this.#clusterId ? link.resume(this.#step, "ABANDON") : finish()),
        onFrame: ({ kind }: { kind: string }) => (kind === "END" || kind === "FAIL") && finish(),
        onSilence: () => false,
        onFailure: () => resolve(false),
      };
      const link: Link = new Link(route, address, listener, greetingMs);
      link.keepProcessAlive(false);
    });
  }
}

/** Releases `hold` when the step, which was last sent to `address`, is settled or forgotten. */
export function abandon(route: Route, clusterId: string, step: Step, address: string, hold: Hold): void {
  const abandoned = new Abandoned(clusterId, step, address, hold);
  const linger = setTimeout(() => {}, LINGER_MS);
  hold.onRelease = () => clearTimeout(linger);
  hold.settle = (other) => abandoned.settle(other, other.deadline);
  hold.releaseAfter(FORGET_MS);
  abandoned.settle(route, Math.max(route.deadline, LINGER_MS));
  wakeWaiters(); // those who have waited for the connection to close can help now
}
