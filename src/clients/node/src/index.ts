import * as net from "node:net";
import * as tls from "node:tls";
import { AbstractConnector, Redis, type RedisOptions } from "ioredis";
import { Cluster, split } from "./cluster";
import { CLOSED, UnknownOutcomeError } from "./errors";
import { ResumableSocket } from "./socket";
import { type TransactionOptions, transact } from "./transaction";

export { getOrLoad, getOrLoadBuffer, type Loader, type LoadOptions } from "./load";
export { type TransactionOptions, UnknownOutcomeError };

/** The deadline replaces the timeouts of ioredis, which would fire during a failover. */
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
}

interface Binding {
  client: Redis;
  cluster: Cluster;
  deadline: number;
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

function open({ client, cluster, deadline }: Binding): ResumableSocket {
  let lastSent: ReturnType<Redis["commandQueue"]["peekBack"]>;
  return new ResumableSocket(cluster, deadline, {
    dial: (address) => dial(address, client.options),
    onStep() {
      lastSent = client.commandQueue.peekBack();
    },
    onGiveUp(id, reason) {
      // ioredis would send these again in its next session.
      if (id && lastSent) {
        const count = client.commandQueue.toArray().indexOf(lastSent) + 1;
        for (let i = 0; i < count; i++) client.commandQueue.shift()?.command.reject(new UnknownOutcomeError(id, reason));
      }
      if (reason) {
        const error = new Error(reason);
        client.recoverFromFatalError(error, error, { offlineQueue: client.options.maxRetriesPerRequest !== null });
      }
    },
  });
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
    this.stream = open(bindingOf(this.#options)) as unknown as net.Socket;
    return this.stream;
  }

  override disconnect(): void {
    this.connecting = false;
    if (!this.stream?.destroyed) super.disconnect();
  }
}

/** An ioredis client that fails over between the nodes of a Quorate cluster, and runs each write once. */
export class Quorate extends Redis {
  /** @param nodes Each as "host:port". */
  constructor(nodes: readonly string[], options: QuorateOptions = {}) {
    const cluster = new Cluster(nodes);
    const { deadline = 30_000 } = options;
    if (!(deadline > 0)) throw new RangeError(`deadline is ${deadline}: give a positive number of milliseconds`);
    if (options.sentinels || options.path) throw new TypeError("a Quorate client connects to its nodes: leave out sentinels and path");
    super({ ...(options as object), ...split(nodes[0]), ...FIXED, Connector });
    bindings.set(this.options, { client: this, cluster, deadline });
  }

  /** @internal Users see the inherited signature, which differs between versions of ioredis. */
  override duplicate(override?: QuorateOptions): never {
    const { cluster } = bindingOf(this.options);
    const copy = new Quorate(cluster.given, { ...this.options, ...override });
    bindingOf(copy.options).cluster = cluster;
    return copy as never;
  }
}

/**
 * Calls `work` with a client whose commands form one transaction, commits that, and resolves to the result of `work`.
 *
 * An exception rolls the transaction back. After a conflict, a failover or a connection that was lost before COMMIT, `work` is called
 * again. After an `UnknownOutcomeError`, the transaction may have been committed.
 */
export async function runTransaction<T>(
  client: Redis,
  work: (tx: Redis) => T | PromiseLike<T>,
  options: TransactionOptions = {},
): Promise<T> {
  if (bindings.get(client.options)?.client !== client) {
    throw new TypeError("runTransaction needs a Quorate client, and transactions can't be nested");
  }
  return transact(client, work, options);
}
