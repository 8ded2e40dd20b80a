import type { Command } from "ioredis";
import { Sequence } from "./commands";

/** Applies `commandTimeout` to the calls that have only reads. ioredis would also end writes with it. */
export class ReadTimeouts {
  readonly #ms: number;
  readonly #onTimeout: () => void;
  readonly #sequence = new Sequence();
  /** The pipelines that have a command without a timeout. */
  readonly #exempt = new WeakSet<object>();

  constructor(ms: number, onTimeout: () => void) {
    this.#ms = ms;
    this.#onTimeout = onTimeout;
  }

  /** Takes each command of the client, in order. All commands of a pipeline come at once, with the same `pipeline`. */
  watch(command: Command, pipeline?: object): void {
    const name = command.name.toUpperCase();
    // Writes may follow a lone MULTI.
    if (this.#sequence.kindOf(name) !== "read" || name === "XREAD" || (name === "MULTI" && !pipeline)) {
      if (pipeline) this.#exempt.add(pipeline);
      return;
    }
    const { resolve, reject } = command;
    const timer = setTimeout(() => {
      if (pipeline && this.#exempt.has(pipeline)) return;
      // The command stays in the queue of ioredis, where it takes the late reply.
      command.reject(new Error("Command timed out"));
      this.#onTimeout();
    }, this.#ms).unref();
    command.resolve = (reply) => {
      clearTimeout(timer);
      return resolve.call(command, reply);
    };
    command.reject = (error) => {
      clearTimeout(timer);
      reject.call(command, error);
    };
  }
}
