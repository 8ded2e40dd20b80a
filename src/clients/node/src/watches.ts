import type { Command } from "ioredis";

/** The first WATCH of a transaction. If it has reached a connection, so have the later ones. */
interface Watch {
  command: Command;
  /** The connection when it was last given to ioredis, which sends a command again if it lacks a reply. */
  stream: unknown;
}

/** Makes an EXEC fail whose WATCH went to an earlier connection. ioredis reconnects silently, and would run it unguarded. */
export class Watches {
  #open?: Watch;
  /** The commands that have come before, each with its transaction's watch and its own arguments. */
  readonly #known = new WeakMap<Command, { watch?: Watch; args: Command["args"] }>();

  /** Takes each command of the client, in order, and again whenever ioredis sends it again or takes it from its offline queue. */
  note(command: Command, stream: unknown): void {
    const name = command.name.toLowerCase();
    const ends = name === "exec" || name === "discard" || name === "reset" || (name === "unwatch" && !command.inTransaction);
    if (!ends && name !== "watch") return;
    let known = this.#known.get(command);
    if (!known) {
      if (!ends && command.args.length > 0) this.#open ??= { command, stream };
      known = { watch: this.#open, args: command.args };
      this.#known.set(command, known);
      if (ends) this.#open = undefined;
    }
    const { watch, args } = known;
    if (watch?.command === command) watch.stream = stream;
    if (watch && name === "exec") {
      const key = String(watch.command.args[0]);
      // These conditions never hold together, so the node replies as to a changed key.
      command.args = watch.stream === stream ? args : [...args, "NX", key, "XX", key];
    }
  }
}
