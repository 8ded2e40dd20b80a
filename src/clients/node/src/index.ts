import * as net from "node:net";
import * as tls from "node:tls";
import { AbstractConnector, type Command, Redis, type RedisOptions } from "ioredis";
import { Cluster, split } from "./cluster";
import { addConditions } from "./conditions";
import { CLOSED, UnknownOutcomeError } from "./errors";
import { Guards } from "./guards";
import type { Route } from "./link";
import { Queues } from "./queues";
import { ResumableSocket } from "./socket";
import { ReadTimeouts } from "./timeouts";
import { type TransactionOptions, transact } from "./transaction";
import { parseUrl } from "./url";

export { addJob, type BullQueue } from "./bullmq";
export { execIf } from "./conditions";
export { Emitter, type EmitterOptions, type SqlClient } from "./emitter";
export { NotEmittableError } from "./errors";
export { getOrLoad, getOrLoadBuffer, type Loader, type LoadOptions } from "./load";
export { type TransactionOptions, UnknownOutcomeError };

const TIMER_MS_MAX = 2 ** 31 - 1;

/** The timeouts of ioredis would end writes during a failover. The deadline and `ReadTimeouts` replace them. */
const FIXED = {
  connectTimeout: 0,
  commandTimeout: undefined,
  socketTimeout: undefined,
  blockingTimeout: undefined,
  maintNotifications: "disabled",
} as const;

export interface QuorateOptions extends RedisOptions {
  /** For how many milliseconds a connection tries to fail over. The default is 30000. */
  deadline?: number;
  /** After how many milliseconds a call that has only reads fails. It never ends a write. There is no default. */
  commandTimeout?: number;
}

interface Binding {
  client: Redis;
  route: Route;
  queues: Queues;
  commandTimeout?: number;
}

/** By a client's options, since ioredis tells a connector nothing else. */
const bindings = new WeakMap<object, Binding>();

function bindingOf(options: object): Binding {
  const binding = bindings.get(options);
  if (!binding) throw new Error("the options of a Quorate client don't work in another client: call duplicate() instead");
  return binding;
}

function dial(address: string, options: RedisOptions): net.Socket {
  const target = { ...split(address), family: options.family };
  const tcp = options.tls ? tls.connect({ ...(options.tls as tls.ConnectionOptions), ...target }) : net.connect(target);
  return tcp.once("connect", () => {
    tcp.setNoDelay(options.noDelay);
    if (typeof options.keepAlive === "number") tcp.setKeepAlive(true, options.keepAlive);
  });
}

/** As in ioredis, what a URL says comes before the options. But `rediss:` keeps the settings for TLS. */
function resolve(target: string | readonly string[], options: QuorateOptions): [readonly string[], QuorateOptions] {
  if (typeof target !== "string") return [target, options];
  const url = parseUrl(target);
  return [url.nodes, { ...options, ...url.options, ...(options.tls && { tls: options.tls }) }];
}

function socketOf({ stream }: Redis): ResumableSocket | undefined {
  return stream instanceof ResumableSocket && !stream.destroyed ? stream : undefined;
}

class Connector extends AbstractConnector {
  readonly #options: RedisOptions;

  constructor(options: unknown) {
    super((options as RedisOptions).disconnectTimeout ?? 0);
    this.#options = options as RedisOptions;
  }

  async connect(): Promise<net.Socket> {
    this.connecting = true;
    await Promise.resolve(); // the client's constructor may still be running
    if (!this.connecting) throw new Error(CLOSED);
    const { route, queues } = bindingOf(this.#options);
    this.stream = new ResumableSocket(route, queues) as unknown as net.Socket;
    return this.stream;
  }

  override disconnect(): void {
    this.connecting = false;
    if (!this.stream?.destroyed) super.disconnect();
  }
}

/** An ioredis client that fails over between the nodes of a Quorate cluster, and runs each write once. */
export class Quorate extends Redis {
  /** @internal Not #private, which would fail behind a Proxy. */
  private readonly readTimeouts?: ReadTimeouts;
  /** @internal */
  private readonly guards = new Guards(() => this.stream);

  /** @param target The nodes, each as "host:port", or a URL such as "redis://user:password@h1:7001,h2:7002/3". */
  constructor(target: string | readonly string[], settings: QuorateOptions = {}) {
    const [nodes, options] = resolve(target, settings);
    const cluster = new Cluster(nodes);
    const { deadline = 30_000, commandTimeout } = options;
    if (!(deadline > 0 && deadline < 600_000)) {
      throw new RangeError(`deadline is ${deadline}: give milliseconds above 0 and below 600000, after which a write may be forgotten`);
    }
    if (options.sentinels || options.path) throw new TypeError("a Quorate client connects to its nodes: leave out sentinels and path");
    const hasTimeout = typeof commandTimeout === "number" && commandTimeout > 0 && commandTimeout <= TIMER_MS_MAX;
    // An automatic pipeline would make a read wait for the writes beside it.
    super({ ...(options as object), ...split(nodes[0]), ...FIXED, ...(hasTimeout && { enableAutoPipelining: false }), Connector });
    const route = { cluster, deadline, dial: (address: string) => dial(address, this.options) };
    bindings.set(this.options, { client: this, route, queues: new Queues(this, deadline), commandTimeout });
    if (hasTimeout) this.readTimeouts = new ReadTimeouts(commandTimeout, () => socketOf(this)?.distrustNode());
  }

  /** @internal */
  override sendCommand(command: Command, pipeline?: Parameters<Redis["sendCommand"]>[1]): unknown {
    this.guards.take(command, pipeline !== undefined);
    this.readTimeouts?.watch(command, pipeline);
    const result = super.sendCommand(command, pipeline);
    if (command.name === "quit") socketOf(this)?.expectClose(this.options.disconnectTimeout ?? 0);
    return result;
  }

  /** @internal Users see the inherited signature, which differs between versions of ioredis. */
  override duplicate(override?: QuorateOptions): never {
    const { route, commandTimeout } = bindingOf(this.options);
    const copy = new Quorate(route.cluster.given, { ...this.options, commandTimeout, ...override });
    bindingOf(copy.options).route.cluster = route.cluster;
    return copy as never;
  }
}

addConditions(Quorate);

/**
 * Calls `work` with a client whose commands form one transaction, commits that, and resolves to the result of `work`.
 *
 * `client` is a `Quorate` or a plain `Redis` of ioredis.
 *
 * An exception rolls the transaction back. After a conflict, a failover or a connection that was lost before COMMIT, `work` is called
 * again. After an `UnknownOutcomeError`, the transaction may have been committed.
 */
export async function runTransaction<T>(
  client: Redis,
  work: (tx: Redis) => T | PromiseLike<T>,
  options: TransactionOptions = {},
): Promise<T> {
  return transact(client, bindings.has(client.options), work, options);
}
