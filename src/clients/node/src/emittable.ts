// Which commands can be emitted: those that write data, and PUBLISH.
import { NotEmittableError } from "./errors";
import { READS } from "./reads";

const namesIn = (text: string) => new Set(text.trim().split(/\s+/));

/** Includes all that the relay forbids. */
const OF_CONNECTION_OR_SERVER = namesIn(`
  ACL ASKING AUTH BEGIN BGREWRITEAOF BGSAVE CLIENT CLUSTER COMMIT CONFIG DEBUG DISCARD EXEC FEED FUNCTION HELLO MODULE MONITOR MULTI
  PSUBSCRIBE PSYNC PUNSUBSCRIBE QUIT QUORATE READONLY READWRITE REPLCONF RESET ROLLBACK SAVE SCRIPT SELECT SENTINEL SHUTDOWN SSUBSCRIBE
  SUBSCRIBE SUNSUBSCRIBE SYNC TXN UNSUBSCRIBE UNWATCH WAIT WAITAOF WATCH`);
const OTHER_READS = namesIn("COMMAND ECHO INFO JSON.DEBUG LASTSAVE LATENCY MEMORY OBJECT PUBSUB ROLE SLOWLOG TIME XINFO");

function objection(name: string): string | undefined {
  if (OF_CONNECTION_OR_SERVER.has(name)) return "it acts on the connection or the server. Send it with an ordinary client";
  if (READS.has(name) || OTHER_READS.has(name)) return "it only reads, and emitted commands have no replies. Use an ordinary client";
  if (name === "EVALSHA") return "the cluster may lack the script when it is applied. Use eval() or defineCommand()";
  return undefined;
}

export function check(command: unknown): asserts command is string {
  if (typeof command !== "string" || !/^\S+$/.test(command)) throw new TypeError(`"${command}" is not the name of a command`);
  const reason = objection(command.toUpperCase());
  if (reason) throw new NotEmittableError(`${command.toUpperCase()} can't be emitted, since ${reason}`);
}
