// Fills a missing key under a lease. docs/cache-loading.md has the protocol, which the clients for Python and Rust share.
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { Command, type Redis, type RedisKey } from "ioredis";

const PREFIX = Buffer.from("\0quorate-lease:");
/** A marker outlives its lease by this, so that a slow loader can still store. */
const GRACE_MS = 600_000;
const MARKER_BYTES_MAX = 4096;
/** A reader waits for no more than these. */
const LEASES_MAX = 3;
const PAUSE_MS_MIN = 4;
const PAUSE_MS_MAX = 100;
const MS_MAX = 10 * 365 * 24 * 60 * 60 * 1000;

export interface LoadOptions {
  /** For how long the value is cached. */
  ttlMs: number;
  /** After how long another reader takes over the load. The default is 10000. */
  leaseMs?: number;
}

type Loaded = string | Uint8Array | null | undefined;
export type Loader = () => Loaded | PromiseLike<Loaded>;

function millis(name: string, ms: number): number {
  if (typeof ms === "number" && ms >= 1 && ms <= MS_MAX) return Math.round(ms);
  throw new RangeError(`${name} of getOrLoad is ${ms}: give a number of milliseconds, from 1 to ten years`);
}

function startsWith(bytes: Buffer, start: Buffer): boolean {
  return bytes.subarray(0, start.length).equals(start);
}

function throwUnlessOutOfMemory(error: unknown): void {
  if (!(error instanceof Error && error.message.startsWith("OOM "))) throw error;
}

/** One call. */
class Reader {
  readonly #client: Redis;
  readonly #key: Buffer;
  readonly #ttl: number;
  readonly #lease: number;
  /** Ours, while it may be in the key. */
  #marker?: Buffer;

  constructor(client: Redis, key: RedisKey, options: LoadOptions) {
    this.#client = client;
    // ioredis would add its prefix only in the commands that it knows.
    this.#key = Buffer.concat([Buffer.from(client.options.keyPrefix ?? ""), Buffer.from(key)]);
    this.#ttl = millis("ttlMs", options?.ttlMs);
    this.#lease = millis("leaseMs", options.leaseMs ?? 10_000);
  }

  async run(load: Loader): Promise<Buffer | null> {
    try {
      const cached = await this.#readOrLease().catch((error) => {
        throwUnlessOutOfMemory(error);
        this.#marker = undefined;
      });
      if (cached) return cached;
      const loaded = await load();
      if (loaded === null || loaded === undefined) return null;
      if (typeof loaded !== "string" && !(loaded instanceof Uint8Array)) {
        throw new TypeError(`the loader of getOrLoad returned a value of type ${typeof loaded}: return a string, a Buffer or null`);
      }
      const value = Buffer.from(loaded);
      if (this.#marker && !startsWith(value, PREFIX)) await this.#store(this.#marker, value).catch(throwUnlessOutOfMemory);
      return value;
    } finally {
      // A failure here must not hide the loader's result.
      const warn = (error: unknown) => process.emitWarning(`getOrLoad could not release a lease, so readers wait until it ends: ${error}`);
      if (this.#marker) await this.#send("delifeq", this.#marker).catch(warn);
    }
  }

  async #send<Reply = Buffer | null>(name: string, ...args: (Buffer | string | number)[]): Promise<Reply> {
    return this.#client.sendCommand(new Command(name, [this.#key, ...args])) as Promise<Reply>;
  }

  /** Returns the cached value, or null if the caller has to load it, with or without the lease. */
  async #readOrLease(): Promise<Buffer | null> {
    let found = await this.#send("get");
    let pause = PAUSE_MS_MIN;
    const end = performance.now() + LEASES_MAX * this.#lease;
    const seen = new Set<string>();
    while (!found || startsWith(found, PREFIX)) {
      if (found && seen.add(found.toString()).size > LEASES_MAX) return null;
      if (!found || Number(await this.#send<number | string>("pttl")) <= GRACE_MS) {
        found = await this.#take(found);
        if (this.#marker) return null;
      } else {
        if (performance.now() >= end) return null;
        await sleep((pause * (1 + Math.random())) / 2);
        pause = Math.min(2 * pause, PAUSE_MS_MAX);
        found = await this.#send("get");
      }
    }
    return found;
  }

  /** Takes the lease if the key still holds `old`. Returns what it held. */
  async #take(old: Buffer | null): Promise<Buffer | null> {
    const marker = Buffer.concat([old && old.length < MARKER_BYTES_MAX ? old : PREFIX, Buffer.from(randomBytes(16).toString("hex"))]);
    this.#marker = marker;
    const found = await this.#send("set", marker, ...(old ? ["IFEQ", old] : ["NX"]), "GET", "PX", this.#lease + GRACE_MS);
    // A command that was sent again meets its own marker.
    const isTaken = found ? old?.equals(found) || marker.equals(found) : !old;
    if (!isTaken) this.#marker = undefined;
    return found;
  }

  async #store(marker: Buffer, value: Buffer): Promise<void> {
    const found = await this.#send("set", value, "IFEQ", marker, "GET", "PX", this.#ttl);
    // Only a takeover extends a marker. So a longer one proves that the key was not invalidated since the load began.
    if (found && found.length > marker.length && startsWith(found, marker)) return this.#store(found, value);
    this.#marker = undefined;
  }
}

/**
 * Returns the key's value. If it is missing, one reader calls `load` and caches the result, while the others wait. The result is returned
 * but not cached if it is null, if the key was deleted or written during the load, or if the cluster is out of memory.
 */
export async function getOrLoad(client: Redis, key: RedisKey, load: Loader, options: LoadOptions): Promise<string | null> {
  return (await getOrLoadBuffer(client, key, load, options))?.toString() ?? null;
}

/** As `getOrLoad`, for binary values. */
export async function getOrLoadBuffer(client: Redis, key: RedisKey, load: Loader, options: LoadOptions): Promise<Buffer | null> {
  return new Reader(client, key, options).run(load);
}
