// Runs a function between BEGIN and COMMIT. All callers of a client share its connection, so each transaction borrows another one.
import { setTimeout as sleep } from "node:timers/promises";
import type { Command, Redis } from "ioredis";
import { CLOSED, UnknownOutcomeError } from "./errors";

const TRIES = 100;
/** The server gives turns to a connection that loses repeatedly. */
const CONFLICTS_WITHOUT_PAUSE = 10;
const CONFLICT_PAUSE_MS = 20;
const PAUSE_STEP_MS = 10;
const PAUSE_MS_MAX = 200;
const IDLE_MS = 10_000;
const REFUSED = new Set(["COMMIT", "ROLLBACK", "RESET"]);
/** From a node of 0.4.0, to which the transaction has then failed. */
const NO_PINNED = "wrong number of arguments";
/** From a node or the proxy, to a plain client. */
const UNKNOWN = /^UNKNOWN ([0-9a-f]{32}-\d+) (.*)/;
const TIMED_OUT = "Command timed out";

/** Such a client never connects a second time, so a command can't get to a connection without the BEGIN. */
const ONE_CONNECTION = {
  lazyConnect: true,
  retryStrategy: null,
  reconnectOnError: null,
  autoResendUnfulfilledCommands: false,
  enableAutoPipelining: false,
  enableOfflineQueue: true,
} as const;

export interface TransactionOptions {
  /** After how many tries the last error is thrown. The default is 100. */
  tries?: number;
}

function isReply(error: unknown): boolean {
  return error instanceof Error && error.name === "ReplyError" && !UNKNOWN.test(error.message);
}

/** Only a resumable connection knows whether a request has run when it fails. */
function unknownOutcome(error: Error): Error {
  const [, id = "", reason = error.message] = UNKNOWN.exec(error.message) ?? [];
  return new UnknownOutcomeError(id, reason);
}

function databaseOf(client: Redis): number {
  return client.condition?.select ?? client.options.db ?? 0;
}

/** The connections of one client for transactions. Idle ones don't keep the process alive, and close after a while or with the client. */
class Pool {
  readonly #client: Redis;
  readonly #isResumable: boolean;
  readonly #idle: { connection: Redis; timer: NodeJS.Timeout }[] = [];

  constructor(client: Redis, isResumable: boolean) {
    this.#client = client;
    this.#isResumable = isResumable;
    client.on("end", () => {
      for (const { connection, timer } of this.#idle.splice(0)) {
        clearTimeout(timer);
        connection.disconnect();
      }
    });
  }

  async take(): Promise<Redis> {
    if (this.#client.status === "end") throw new Error(CLOSED);
    const db = databaseOf(this.#client);
    for (let idle = this.#idle.pop(); idle; idle = this.#idle.pop()) {
      const { connection, timer } = idle;
      clearTimeout(timer);
      if (connection.status === "ready" && databaseOf(connection) === db) {
        connection.stream.ref();
        return connection;
      }
      connection.disconnect();
    }
    // Its reads are part of a write, which only the deadline of a resumable connection ends.
    const connection = this.#client.duplicate({ ...ONE_CONNECTION, db, ...(this.#isResumable && { commandTimeout: undefined }) });
    let failure: Error | undefined;
    connection.on("error", (error) => {
      failure ??= error;
      connection.disconnect(); // ioredis would go on after a refused SELECT
    });
    await connection.connect().catch((error) => {
      failure ??= error;
    });
    if (failure) throw failure instanceof UnknownOutcomeError ? new Error(CLOSED) : failure;
    return connection;
  }

  put(connection: Redis): void {
    if (this.#client.status === "end") {
      connection.disconnect();
      return;
    }
    const expire = () => {
      this.#idle.splice(this.#idle.indexOf(idle), 1);
      connection.disconnect();
    };
    const idle = { connection, timer: setTimeout(expire, IDLE_MS).unref() };
    connection.stream.unref();
    this.#idle.push(idle);
  }
}

/** The clients that functions have got. */
const handles = new WeakSet<Redis>();

/** One try. */
class Attempt {
  /** The server may have the transaction. */
  isOpen = true;
  /** Why another try may succeed. */
  setback?: string;
  readonly #connection: Redis;
  readonly #isResumable: boolean;
  #isRunning = false;
  /** Why the connection must be closed. */
  #broken?: Error;

  constructor(connection: Redis, isResumable: boolean) {
    this.#connection = connection;
    this.#isResumable = isResumable;
  }

  async #begin(): Promise<void> {
    try {
      await this.#connection.call("BEGIN", "PINNED");
    } catch (error) {
      if (!isReply(error) || !(error as Error).message.includes(NO_PINNED)) throw error;
      await this.#connection.call("ROLLBACK");
      await this.#connection.call("BEGIN");
    }
  }

  async run<T>(client: Redis, work: (tx: Redis) => T | PromiseLike<T>): Promise<T> {
    await this.#begin().catch((error) => Promise.reject(this.#observe(error)));
    this.#isRunning = true;
    let result: T;
    try {
      result = await work(this.#handle(client));
    } finally {
      this.#isRunning = false;
    }
    if (this.#connection.status !== "ready") this.#observe(new Error(CLOSED));
    if (this.#broken) throw this.#broken;
    try {
      await this.#connection.call("COMMIT");
    } catch (error) {
      // Only the reply to COMMIT allows another try.
      this.setback = undefined;
      this.isOpen = !isReply(error);
      if (!this.isOpen) throw this.#observe(error as Error);
      this.#broken = this.#isResumable ? (error as Error) : unknownOutcome(error as Error);
      throw this.#broken;
    }
    this.isOpen = false;
    return result;
  }

  /** If this fails, `isOpen` stays, and the connection gets closed. */
  async rollBack(): Promise<void> {
    if (!this.isOpen || this.#broken) return;
    this.isOpen = await this.#connection.call("ROLLBACK").then(
      () => false,
      () => true,
    );
  }

  /** Notes what an error means for the try, since the function may hide it. Returns the error to report. */
  #observe(error: Error): Error {
    if (isReply(error)) {
      this.setback ??= /^(CONFLICT|ABORTED|TRYAGAIN|CLUSTERDOWN) /.exec(error.message)?.[1];
      return error;
    }
    if (!this.#broken) {
      const reason = error instanceof UnknownOutcomeError || UNKNOWN.test(error.message) ? "no node has answered" : error.message;
      this.#broken = new Error(`the transaction has lost its connection, and nothing was committed: ${reason}`);
      if (error.message !== TIMED_OUT) this.setback = "lost";
    }
    return this.#broken;
  }

  /** All methods of ioredis, also those of pipelines and scripts, end in `sendCommand`. */
  #handle(client: Redis): Redis {
    const handle = Object.create(this.#connection);
    handle.scriptsSet = { ...Reflect.get(client, "scriptsSet") };
    handle.addedBuiltinSet = new Set(Reflect.get(client, "addedBuiltinSet"));
    for (const name of [...Object.keys(handle.scriptsSet), ...handle.addedBuiltinSet]) {
      for (const method of [name, `${name}Buffer`]) handle[method] = Reflect.get(client, method);
    }
    handle.sendCommand = (command: Command, stream: never) => this.#send(command, stream);
    handle.connect = handle.disconnect = () => {
      throw new Error("runTransaction opens and closes the connection of a transaction");
    };
    handles.add(handle);
    return handle;
  }

  #send(command: Command, stream: never): unknown {
    const name = command.name.toUpperCase();
    // The connection is given up, since the earlier commands of a pipeline would wait for this one to be written.
    if (this.#isRunning && REFUSED.has(name)) {
      this.#broken ??= new Error(`${name} is not allowed in runTransaction: return to commit, or throw to roll back`);
      this.#connection.stream.destroy();
    }
    const refusal = this.#isRunning ? this.#broken : new Error("the transaction has ended: use its client only until the function returns");
    if (refusal) {
      command.reject(refusal);
      return command.promise;
    }
    const { reject } = command;
    command.reject = (error) => reject.call(command, this.#observe(error));
    return this.#connection.sendCommand(command, stream);
  }
}

async function pause(number: number, setback: string): Promise<void> {
  if (setback !== "CONFLICT") await sleep(Math.random() * Math.min(number * PAUSE_STEP_MS, PAUSE_MS_MAX));
  else if (number > CONFLICTS_WITHOUT_PAUSE) await sleep(Math.random() * CONFLICT_PAUSE_MS);
}

const pools = new WeakMap<Redis, Pool>();

export async function transact<T>(
  client: Redis,
  isResumable: boolean,
  work: (tx: Redis) => T | PromiseLike<T>,
  options: TransactionOptions,
): Promise<T> {
  const { tries = TRIES } = options;
  if (handles.has(client)) throw new TypeError("transactions can't be nested: go on with the client that the function has got");
  if (client.isCluster) throw new TypeError("runTransaction needs a client of one address or of Sentinel: the cluster port has no BEGIN");
  if (!Number.isInteger(tries) || tries < 1) throw new RangeError(`tries is ${tries}: give a whole number, at least 1`);
  const pool = pools.get(client) ?? new Pool(client, isResumable);
  pools.set(client, pool);
  let connection: Redis | undefined;
  try {
    for (let number = 1; ; number++) {
      connection ??= await pool.take();
      const attempt = new Attempt(connection, isResumable);
      try {
        return await attempt.run(client, work);
      } catch (error) {
        const { setback } = attempt;
        await attempt.rollBack();
        if (attempt.isOpen) {
          connection.disconnect();
          connection = undefined;
        }
        if (!setback || number >= tries) throw error;
        await pause(number, setback);
      }
    }
  } finally {
    if (connection) pool.put(connection);
  }
}
