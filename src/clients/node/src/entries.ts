// What the keys of getOrLoad hold: values, markers and the tokens of tags. docs/cache-loading.md has the formats.
import { randomBytes } from "node:crypto";

const PREFIX = Buffer.from("\0quorate-lease:");
/** Begins like a marker, so that a client without tags never takes it for a value. */
const TAGGED = concat(PREFIX, "[");
const TOKEN_PREFIX = Buffer.from("quorate-tag:");
const DIGITS = 32;
const CHAIN_BYTES_MAX = 4096;
/** Follows the marker of a loader that has found nothing. */
const NOTHING = "!";

function concat(...parts: (Buffer | string)[]): Buffer {
  return Buffer.concat(parts.map((part) => (typeof part === "string" ? Buffer.from(part) : part)));
}

export function startsWith(bytes: Buffer, start: Buffer): boolean {
  return bytes.subarray(0, start.length).equals(start);
}

function randomDigits(): string {
  return randomBytes(DIGITS / 2).toString("hex");
}

export function newToken(): Buffer {
  return concat(TOKEN_PREFIX, randomDigits());
}

export function withNothing(marker: Buffer): Buffer {
  return concat(marker, NOTHING);
}

/** Whether a loader has found nothing between two looks at a key. */
export function foundNothing(before: Buffer | null, now: Buffer | null): boolean {
  return before !== null && now !== null && startsWith(now, before) && now.includes(NOTHING, before.length);
}

function digitsOf(tag: Buffer, token: Buffer | null): Buffer | string {
  if (!token) return "-".repeat(DIGITS);
  if (startsWith(token, TOKEN_PREFIX) && token.length === TOKEN_PREFIX.length + DIGITS) return token.subarray(TOKEN_PREFIX.length);
  throw new Error(`the tag ${tag} holds other data: give tags keys of their own, and invalidate them with DEL`);
}

/** The tags of a call with their tokens at one moment. Only what was written under the same stamp counts for the call. */
export class Stamp {
  readonly tokens: readonly (Buffer | null)[];
  readonly #isTagged: boolean;
  readonly #head: Buffer;

  constructor(tags: readonly Buffer[], tokens: readonly (Buffer | null)[]) {
    this.tokens = tokens;
    this.#isTagged = tags.length > 0;
    const pairs = tags.map((tag, at) => concat(`${tag.length}:`, tag, digitsOf(tag, tokens[at])));
    this.#head = this.#isTagged ? concat(TAGGED, Buffer.concat(pairs), "]") : PREFIX;
  }

  /** What the key holds for a value, or null if that can't be stored. */
  entry(value: Buffer): Buffer | null {
    if (this.#isTagged) return concat(this.#head, "(", value, ")");
    return startsWith(value, PREFIX) ? null : value;
  }

  value(found: Buffer | null): Buffer | null {
    if (!found) return null;
    if (!this.#isTagged) return startsWith(found, PREFIX) ? null : found;
    // A client without tags may have taken the entry for a marker, and added digits.
    const isWhole = startsWith(found, concat(this.#head, "(")) && found.at(-1) === ")".charCodeAt(0);
    return isWhole ? found.subarray(this.#head.length + 1, -1) : null;
  }

  /** Returns `found` if it is a marker. */
  marker(found: Buffer | null): Buffer | null {
    return found && startsWith(found, this.#head) && startsWith(found, TAGGED) === this.#isTagged && !this.value(found) ? found : null;
  }

  nextMarker(found: Buffer | null): Buffer {
    const old = this.marker(found);
    return concat(old && old.length - this.#head.length < CHAIN_BYTES_MAX ? old : this.#head, randomDigits());
  }
}
