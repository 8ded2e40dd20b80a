// Adds BullMQ jobs in a SQL transaction. A twin of the queue builds the job, and emits the script of its own version.
import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import { type Emitter, LateEmitter, type ScriptDefinition, type SqlClient } from "./emitter";
import { NotEmittableError } from "./errors";

/** A `Queue` of BullMQ 5 or 6. */
export interface BullQueue {
  readonly name: string;
  readonly opts: object;
  readonly defaultJobOptions: object;
  add(name: never, data: never, options?: never): Promise<unknown>;
}

interface JobOptions {
  jobId?: string;
  parent?: unknown;
  repeat?: unknown;
}

/** The members of a queue that are used here, also protected ones. Only BullMQ 6 has a backend. */
interface Internals {
  name: string;
  opts: object;
  connection?: { _client?: { isCluster?: boolean; options?: { db?: unknown } } };
  backend?: Pick<Internals, "connection">;
  backendFactory?: unknown;
}

/** What BullMQ needs of an ioredis client to add a job. */
class Connection extends EventEmitter {
  readonly status = "ready";
  readonly options = {};
  readonly #emitter: Emitter;
  readonly #jobId: string;

  constructor(emitter: Emitter, jobId: string) {
    super();
    this.#emitter = emitter;
    this.#jobId = jobId;
  }

  // BullMQ tells a client from options by these three.
  connect(): void {}
  disconnect(): void {}
  duplicate(): never {
    throw new NotEmittableError("this queue needs a second connection, so its jobs can't be emitted");
  }

  /** As nodes report it. */
  async info(): Promise<string> {
    return "redis_version:7.4.0";
  }

  defineCommand(name: string, { lua, numberOfKeys = 0 }: ScriptDefinition): void {
    Reflect.set(this, name, async (args: (string | Buffer)[]) => {
      await this.#emitter.eval(lua, numberOfKeys, ...args);
      return this.#jobId;
    });
  }
}

function databaseOf(queue: Internals): number {
  const client = (queue.backend ?? queue).connection?._client;
  const db = client?.isCluster ? 0 : client?.options?.db;
  if (typeof db !== "number") throw new TypeError("addJob needs a Queue of BullMQ 5 or 6 that connects by ioredis");
  return db;
}

/** Runs only BullMQ's own constructor, since that of a subclass may take anything. The twin inherits what a subclass has added. */
function twinOf(queue: Internals, connection: Connection): object {
  let base = queue.constructor;
  while (Object.getPrototypeOf(base).prototype?.add) base = Object.getPrototypeOf(base);
  const args = [queue.name, { ...queue.opts, connection, skipMetasUpdate: true }, queue.backendFactory];
  return Object.setPrototypeOf(Reflect.construct(base, args, queue.constructor), queue);
}

function checkOptions({ parent, repeat }: JobOptions): void {
  if (parent) throw new NotEmittableError("a job with a parent can't be emitted, since only the reply tells that the parent is missing");
  if (repeat) throw new NotEmittableError("a repeated job can't be emitted, since BullMQ needs replies for it. Use upsertJobScheduler()");
}

/**
 * Like `queue.add(name, data, options)`, but the job is added only if the client's transaction commits. Rejects if that ends before this call.
 *
 * Resolves to the job's id, which is a random UUID unless the options have a `jobId`.
 */
export async function addJob<Q extends BullQueue>(client: SqlClient, queue: Q, ...job: Parameters<Q["add"]>): Promise<string> {
  const [name, data, options] = job as [unknown, unknown, JobOptions?];
  const original = queue as unknown as Internals;
  const db = databaseOf(original);
  checkOptions({ ...queue.defaultJobOptions, ...options });
  const emitter = await LateEmitter.begin(client, db);
  const jobId = options?.jobId || randomUUID();
  const twin = twinOf(original, new Connection(emitter, jobId));
  // An `add` of the instance, such as a spy, may be bound to the original.
  await Object.getPrototypeOf(queue).add.call(twin, name, data, { ...options, jobId });
  return jobId;
}
