// WATCH and MULTI hold for one socket, but ioredis sends what follows them to the next one, also from its queues.
import type { Command } from "ioredis";
import { isOfConnection } from "./commands";

const DISCARD = "*1\r\n$7\r\nDISCARD\r\n";
const PING = "*1\r\n$4\r\nPING\r\n";
/** ioredis passes a command again when it leaves a queue. */
const SEEN = Symbol("seen");

/** A WATCH or a MULTI, with the socket to which it was last written. */
interface Guard {
  name: string;
  socket?: object;
}

/** Fails the commands that would run without the WATCH or MULTI before them. One for a client, across its sockets. */
export class Guards {
  readonly #socket: () => object;
  /** The first one. If that is sent again, so are those behind it. */
  #watch?: Guard;
  /** One without a pipeline. ioredis sends a pipeline again either whole or not at all. */
  #multi?: Guard;
  #isInMulti = false;

  constructor(socket: () => object) {
    this.#socket = socket;
  }

  /** Takes each command of the client before ioredis does. */
  take(command: Command & { [SEEN]?: true }, isPipelined: boolean): void {
    if (command[SEEN]) return;
    command[SEEN] = true;
    const name = command.name.toUpperCase();
    if (name === "RESET" || (this.#isInMulti && (name === "EXEC" || name === "DISCARD"))) {
      if (name === "EXEC") this.#require(command, [this.#multi, this.#watch], DISCARD);
      [this.#watch, this.#multi, this.#isInMulti] = [undefined, undefined, false];
    } else if (this.#isInMulti) {
      if (!isOfConnection(name)) this.#require(command, [this.#multi], PING);
    } else if (name === "MULTI") {
      this.#isInMulti = true;
      if (!isPipelined) this.#multi = this.#follow(command, name);
    } else if (name === "WATCH") {
      this.#watch ??= this.#follow(command, name);
    } else if (name === "UNWATCH") {
      this.#watch = undefined;
    }
  }

  #follow(command: Command, name: string): Guard {
    const guard: Guard = { name };
    const { toWritable, reject } = command;
    command.toWritable = (socket) => {
      guard.socket = this.#socket();
      return toWritable.call(command, socket);
    };
    // Its caller knows then, and won't end it.
    command.reject = (error) => {
      if (this.#watch === guard) this.#watch = undefined;
      if (this.#multi === guard) [this.#multi, this.#isInMulti] = [undefined, false];
      reject.call(command, error);
    };
    return guard;
  }

  /** Decides when the command is written. Something has to take its place then, since ioredis counts the replies. */
  #require(command: Command, guards: (Guard | undefined)[], substitute: string): void {
    if (!guards.some(Boolean)) return;
    const { toWritable, reject } = command;
    command.toWritable = (socket) => {
      const lost = guards.find((guard) => guard && guard.socket !== this.#socket());
      if (!lost) return toWritable.call(command, socket);
      const error = new Error(`the connection has ended after ${lost.name}, and the transaction has not run; begin it again`);
      command.resolve = command.reject = () => reject.call(command, error);
      return substitute;
    };
  }
}
