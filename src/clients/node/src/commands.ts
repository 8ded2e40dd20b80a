// Tells what commands may do.
import { READS } from "./reads";

/** What ioredis sends by itself when it connects, subscribes or closes. They are no reads, but write no data. */
const OF_CONNECTION = /^(HELLO|AUTH|SELECT|CLIENT|INFO|READONLY|MONITOR|QUIT|[PS]?(UN)?SUBSCRIBE)$/;
const ALWAYS_BLOCKING = /^B(LPOP|RPOP|LMPOP|LMOVE|RPOPLPUSH|ZPOPMIN|ZPOPMAX|ZMPOP)$/;
/** The commands that block if they have this option. */
const BLOCKING_WITH = new Map([
  ["XREAD", "BLOCK"],
  ["XREADGROUP", "BLOCK"],
  ["LOCK", "WAIT"],
]);
const WORD_BYTES_MAX = 32;

/** `name` is in upper case. */
export function isOfConnection(name: string): boolean {
  return OF_CONNECTION.test(name);
}

function isWrite(name: string): boolean {
  return !READS.has(name) && !isOfConnection(name);
}

/** The offset and the upper-case words of each command. The last one may be cut off. A word that is too long for a keyword is empty. */
function* commandsIn(bytes: Buffer): Generator<{ start: number; words: string[]; isWhole: boolean }> {
  let at = 0;
  const header = (): number => {
    const end = bytes.indexOf(0x0d, at);
    const value = end < 0 ? Number.NaN : Number(bytes.toString("latin1", at + 1, end));
    at = end < 0 ? bytes.length : end + 2;
    return value;
  };
  while (at < bytes.length) {
    const start = at;
    const words: string[] = [];
    let left = header();
    for (; left > 0 && at < bytes.length; left--) {
      const size = header();
      if (at + size <= bytes.length) words.push(size > WORD_BYTES_MAX ? "" : bytes.toString("latin1", at, at + size).toUpperCase());
      at += size + 2;
    }
    if (words.length > 0) yield { start, words, isWhole: left === 0 && at <= bytes.length };
  }
}

export function countWhole(bytes: Buffer): number {
  let count = 0;
  for (const { isWhole } of commandsIn(bytes)) if (isWhole) count++;
  return count;
}

/** The offset of the first command that may write. */
export function firstWrite(bytes: Buffer): number | undefined {
  for (const { start, words } of commandsIn(bytes)) if (isWrite(words[0])) return start;
  return undefined;
}

/** The offset of the first command that may block. None does inside MULTI. */
export function firstBlocking(bytes: Buffer): number | undefined {
  let isInMulti = false;
  for (const { start, words } of commandsIn(bytes)) {
    const [name] = words;
    if (name === "MULTI" || name === "EXEC" || name === "DISCARD") isInMulti = name === "MULTI";
    const option = BLOCKING_WITH.get(name);
    if (!isInMulti && (option ? words.includes(option) : ALWAYS_BLOCKING.test(name))) return start;
  }
  return undefined;
}

/** Judges the commands of a connection in their order, since EXEC is only a read if all commands since its MULTI are. */
export class Sequence {
  #isInReadingMulti = false;

  kindOf(command: string): "read" | "write" | "other" {
    const name = command.toUpperCase();
    const writes = name === "EXEC" ? !this.#isInReadingMulti : isWrite(name);
    if (writes || name === "EXEC" || name === "MULTI") this.#isInReadingMulti = name === "MULTI";
    if (writes) return "write";
    return READS.has(name) ? "read" : "other";
  }
}
