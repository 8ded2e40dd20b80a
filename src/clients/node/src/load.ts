// Fills a missing key under a lease. docs/cache-loading.md has the protocol, which the clients for Python and Rust share.
import { setTimeout as sleep } from "node:timers/promises";
import { Command, type Redis, type RedisKey } from "ioredis";
import { foundNothing, newToken, Stamp, startsWith, withNothing } from "./entries";
import { type Answer, Flight, tick } from "./flights";

/** A marker outlives its lease by this, so that a slow loader can still store. */
const GRACE_MS = 600_000;
/** For how long waiters can learn that a loader has found nothing. */
const NOTHING_MS = 2000;
/** A reader waits for no more than these. */
const LEASES_MAX = 3;
const PAUSE_MS_MIN = 4;
const PAUSE_MS_MAX = 100;
/** A caller that waits for a flight reads the key this often, since somebody else may fill it. */
const FOLLOW_MS = 1000;
const MS_MAX = 10 * 365 * 24 * 60 * 60 * 1000;

export interface LoadOptions {
  /** For how long the value is cached. */
  ttlMs: number;
  /** After how long another reader takes over the load. The default is 10000. */
  leaseMs?: number;
  /** Names of keys. A DEL of one invalidates the value. */
  tags?: readonly RedisKey[];
}

type Loaded = string | Uint8Array | null | undefined;
export type Loader = () => Loaded | PromiseLike<Loaded>;

function millis(name: string, ms: number): number {
  if (typeof ms === "number" && ms >= 1 && ms <= MS_MAX) return Math.round(ms);
  throw new RangeError(`${name} of getOrLoad is ${ms}: give a number of milliseconds, from 1 to ten years`);
}

/** ioredis would add its prefix only in the commands that it knows. */
function prefixed(client: Redis, key: RedisKey): Buffer {
  return Buffer.concat([Buffer.from(client.options.keyPrefix ?? ""), Buffer.from(key)]);
}

/** Sorted and without repeats, so that all callers make the same stamp. */
function checkedTags(client: Redis, key: Buffer, tags: readonly RedisKey[]): Buffer[] {
  if (!Array.isArray(tags) || !tags.every((tag) => typeof tag === "string" || Buffer.isBuffer(tag))) {
    throw new TypeError(`tags of getOrLoad is ${tags}: give an array of key names`);
  }
  const names = tags.map((tag) => prefixed(client, tag)).sort(Buffer.compare);
  if (names.some((name) => name.equals(key))) {
    throw new RangeError(`tags has the key ${key} itself: leave it out, since a DEL of the key invalidates the value anyway`);
  }
  return names.filter((name, at) => at === 0 || !name.equals(names[at - 1]));
}

function throwUnlessOutOfMemory(error: unknown): void {
  if (!(error instanceof Error && error.message.startsWith("OOM "))) throw error;
}

/** One call. */
class Reader {
  readonly #client: Redis;
  readonly #key: Buffer;
  readonly #tags: Buffer[];
  readonly #ttl: number;
  readonly #lease: number;
  /** For how long a tag must last when a load begins. It gets twice that, so that few of the loads write to a popular one. */
  readonly #tagMs: number;
  readonly #end: number;
  readonly #began = tick();
  /** Precedes the last read. */
  #asOf = this.#began;
  #stamp = new Stamp([], []);
  /** The marker in the last reply. */
  #awaited: Buffer | null = null;
  /** Ours, while it may be in the key. */
  #marker?: Buffer;

  constructor(client: Redis, key: RedisKey, options: LoadOptions) {
    this.#client = client;
    this.#key = prefixed(client, key);
    this.#ttl = millis("ttlMs", options?.ttlMs);
    this.#lease = millis("leaseMs", options.leaseMs ?? 10_000);
    this.#tags = checkedTags(client, this.#key, options.tags ?? []);
    this.#tagMs = this.#ttl + this.#lease + GRACE_MS;
    this.#end = performance.now() + LEASES_MAX * this.#lease;
  }

  async run(load: Loader): Promise<Answer> {
    const followed = new Set<Flight>();
    // ioredis notes a SELECT when it sends it, so this is the database of the first read.
    const database = this.#client.condition?.select ?? this.#client.options.db ?? 0;
    for (;;) {
      const found = await this.#read();
      const answer = this.#judge(found);
      if (answer) return answer;
      const name = [database, this.#lease, ...[this.#key, ...this.#tags].map((key) => key.toString("hex"))].join();
      const own = new Flight(this.#client, name);
      const flight = own.join(this.#began, this.#awaited);
      if (flight === own) return this.#lead(own, found, load);
      // One lease more than a leader waits, since that then loads for all.
      const left = this.#end + this.#lease - performance.now();
      if (left <= 0 || followed.add(flight).size > LEASES_MAX) return this.#load(own, load);
      const isCurrent = flight.hasLease(this.#awaited);
      const shared = await flight.wait(Math.min(left, FOLLOW_MS, flight.load ? flight.load.overdueAt - performance.now() : this.#lease));
      if (shared && (isCurrent || shared.asOf > this.#began)) return shared;
    }
  }

  async #send<Reply = Buffer | null>(name: string, ...args: (Buffer | string | number)[]): Promise<Reply> {
    return this.#client.sendCommand(new Command(name, args)) as Promise<Reply>;
  }

  async #msLeft(key: Buffer): Promise<number> {
    return Number(await this.#send<number | string>("pttl", key));
  }

  async #read(): Promise<Buffer | null> {
    this.#asOf = tick();
    if (this.#tags.length === 0) return this.#send("get", this.#key);
    const [found, ...tokens] = await this.#send<(Buffer | null)[]>("mget", this.#key, ...this.#tags);
    this.#stamp = new Stamp(this.#tags, tokens);
    return found;
  }

  /** The answer, if the key has a value, or says that a loader has found nothing since the last look. */
  #judge(found: Buffer | null): Answer | undefined {
    const [value, before] = [this.#stamp.value(found), this.#awaited];
    this.#awaited = this.#stamp.marker(found);
    return value || foundNothing(before, this.#awaited) ? { value, asOf: this.#asOf } : undefined;
  }

  async #lead(flight: Flight, found: Buffer | null, load: Loader): Promise<Answer> {
    let answer: Answer | undefined;
    try {
      answer = await this.#waitOrLease(found).catch((error) => {
        throwUnlessOutOfMemory(error);
        this.#marker = undefined;
        return undefined;
      });
      answer ??= await this.#load(flight, load);
      return answer;
    } finally {
      // A failure here must not hide the loader's result.
      const warn = (error: unknown) => process.emitWarning(`getOrLoad could not release a lease, so readers wait until it ends: ${error}`);
      if (this.#marker) await this.#release(this.#marker, answer?.value === null).catch(warn);
      flight.end(answer);
    }
  }

  /** Returns nothing if the caller has to load the value, with or without the lease. */
  async #waitOrLease(first: Buffer | null): Promise<Answer | undefined> {
    let [found, pause] = [first, PAUSE_MS_MIN];
    const seen = new Set<string>();
    for (;;) {
      const answer = this.#judge(found);
      if (answer) return answer;
      if (found) seen.add(found.toString("latin1"));
      if (seen.size > LEASES_MAX) return undefined;
      if (!this.#awaited || (await this.#msLeft(this.#key)) <= GRACE_MS) {
        found = await this.#take(found);
        if (this.#marker) return undefined;
        if (this.#tags.length === 0 || this.#stamp.marker(found)) continue;
        // It may have newer tokens than ours.
        if (found) seen.add(found.toString("latin1"));
      } else {
        if (performance.now() >= this.#end) return undefined;
        await sleep((pause * (1 + Math.random())) / 2);
        pause = Math.min(2 * pause, PAUSE_MS_MAX);
      }
      found = await this.#read();
    }
  }

  /** Takes the lease if the key still holds `old`. Returns what it held. */
  async #take(old: Buffer | null): Promise<Buffer | null> {
    const tokens = this.#tags.map((tag, at) => this.#stamp.tokens[at] ?? this.#createTag(tag));
    this.#stamp = new Stamp(this.#tags, await Promise.all(tokens));
    const marker = this.#stamp.nextMarker(old);
    this.#marker = marker;
    const found = await this.#send("set", this.#key, marker, ...(old ? ["IFEQ", old] : ["NX"]), "GET", "PX", this.#lease + GRACE_MS);
    // A command that was sent again meets its own marker.
    const isTaken = found ? old?.equals(found) || marker.equals(found) : !old;
    if (!isTaken) this.#marker = undefined;
    return found;
  }

  async #createTag(tag: Buffer): Promise<Buffer> {
    const token = newToken();
    return (await this.#send("set", tag, token, "NX", "GET", "PX", 2 * this.#tagMs)) ?? token;
  }

  async #keepTag(tag: Buffer): Promise<void> {
    const left = await this.#msLeft(tag);
    if (left >= 0 && left < this.#tagMs) await this.#send("pexpire", tag, 2 * this.#tagMs, "GT");
  }

  async #load(flight: Flight, load: Loader): Promise<Answer> {
    if (this.#marker) await Promise.all(this.#tags.map((tag) => this.#keepTag(tag)));
    const asOf = tick();
    flight.load = { began: asOf, marker: this.#marker, overdueAt: performance.now() + this.#lease };
    const loaded = await load();
    if (loaded === null || loaded === undefined) return { value: null, asOf };
    if (typeof loaded !== "string" && !(loaded instanceof Uint8Array)) {
      throw new TypeError(`the loader of getOrLoad returned a value of type ${typeof loaded}: return a string, a Buffer or null`);
    }
    const value = Buffer.from(loaded);
    const entry = this.#stamp.entry(value);
    if (this.#marker && entry) await this.#store(this.#marker, entry).catch(throwUnlessOutOfMemory);
    return { value, asOf };
  }

  async #store(marker: Buffer, entry: Buffer): Promise<void> {
    const found = await this.#send("set", this.#key, entry, "IFEQ", marker, "GET", "PX", this.#ttl);
    // Only a takeover extends a marker. So a longer one proves that the key was not invalidated since the load began.
    if (found && found.length > marker.length && startsWith(found, marker)) return this.#store(found, entry);
    this.#marker = undefined;
  }

  async #release(marker: Buffer, hasFoundNothing: boolean): Promise<unknown> {
    if (!hasFoundNothing) return this.#send("delifeq", this.#key, marker);
    return this.#send("set", this.#key, withNothing(marker), "IFEQ", marker, "PX", NOTHING_MS).catch((error) => {
      throwUnlessOutOfMemory(error);
      return this.#release(marker, false);
    });
  }
}

/**
 * Returns the key's value. If it is missing, one reader calls `load` and caches the result, while the others wait. The result is returned
 * but not cached if it is null, if the key or a tag was invalidated during the load, or if the cluster is out of memory.
 */
export async function getOrLoad(client: Redis, key: RedisKey, load: Loader, options: LoadOptions): Promise<string | null> {
  return (await getOrLoadBuffer(client, key, load, options))?.toString() ?? null;
}

/** As `getOrLoad`, for binary values. */
export async function getOrLoadBuffer(client: Redis, key: RedisKey, load: Loader, options: LoadOptions): Promise<Buffer | null> {
  return (await new Reader(client, key, options).run(load)).value;
}
