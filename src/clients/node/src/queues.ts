// Tells the commands in the queues of ioredis how their socket has ended.
import type { Redis } from "ioredis";
import { Sequence } from "./commands";
import { CLOSED, UnknownOutcomeError } from "./errors";
import type { Ending, Owner } from "./socket";

/** One for a client, across its sockets. */
export class Queues implements Owner {
  readonly #client: Redis;
  readonly #deadline: number;
  #lastSent: ReturnType<Redis["commandQueue"]["peekBack"]>;
  /** Since when all addresses refuse. */
  #refusedAt?: number;

  constructor(client: Redis, deadline: number) {
    this.#client = client;
    this.#deadline = deadline;
  }

  onStep(): void {
    this.#lastSent = this.#client.commandQueue.peekBack();
  }

  onGiveUp({ id, taken = 0, reason, isRefused }: Ending): void {
    if (id) this.#rejectSent(id, taken, reason);
    this.#lastSent = undefined;
    if (reason && isRefused) {
      this.#refusedAt ??= performance.now();
      if (performance.now() - this.#refusedAt < this.#deadline) {
        this.#leaveToLibrary(reason);
        return;
      }
    }
    this.#refusedAt = undefined;
    if (reason) {
      const error = new Error(reason);
      this.#client.recoverFromFatalError(error, error, { offlineQueue: this.#client.options.maxRetriesPerRequest !== null });
    }
  }

  /** ioredis would send these again in its next session. Reads, and writes that the step has left behind, get an ordinary error. */
  #rejectSent(id: string, taken: number, reason?: string): void {
    const queue = this.#client.commandQueue;
    const count = this.#lastSent ? queue.toArray().indexOf(this.#lastSent) + 1 : 0;
    const sequence = new Sequence();
    for (let i = 0; i < count; i++) {
      const command = queue.shift()?.command;
      const isInDoubt = command && sequence.kindOf(command.name) === "write" && i < taken;
      command?.reject(isInDoubt ? new UnknownOutcomeError(id, reason) : new Error(reason ?? CLOSED));
    }
  }

  /** When the socket closes, ioredis goes by `retryStrategy` and `maxRetriesPerRequest`. If it fails its commands then, adds the cause. */
  #leaveToLibrary(reason: string): void {
    const client = this.#client;
    const flush = Reflect.get(client, "flushQueue");
    Reflect.set(client, "flushQueue", (error: Error, options: unknown) => {
      error.message = error.message === CLOSED ? reason : `${error.message} Last failure: ${reason}`;
      this.#refusedAt = undefined;
      flush.call(client, error, options);
    });
    // This runs right after the listener of ioredis.
    client.stream.once("close", () => Reflect.deleteProperty(client, "flushQueue"));
    client.silentEmit("error", new Error(reason));
  }
}
