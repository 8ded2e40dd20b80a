// The commands of ioredis, emitted in a SQL transaction for `quorate relay`.
import { type ChainableCommander, Command, Redis, type RedisCommander } from "ioredis";
import { check } from "./emittable";
import { NotEmittableError } from "./errors";

const DATABASES = 16384;
/** One statement, so that a pipeline is atomic even outside a transaction. Its parameter is text, which all drivers bind alike. */
const EMIT = `SELECT count(quorate.emit_bytes($1::int, VARIADIC ARRAY(
  SELECT decode(word, 'base64') FROM json_array_elements_text(command) word))::text)
FROM json_array_elements($2::text::json) command`;
const RECEIPT = "SELECT quorate.receipt($1::int) AS receipt";
/** The end of a transaction undoes this setting, and so does a rollback to a savepoint. */
const MARKS = "current_setting('quorate.marks', true)";
/**
 * Adds a mark, and tells whether a transaction is open. The two times differ after BEGIN, but also in the extended protocol, which shows as
 * a cursor without a name. There, only an earlier write proves a transaction.
 */
const MARK = `SELECT right(set_config('quorate.marks', concat(${MARKS}, gen_random_uuid()), true), 36) AS mark,
  pg_current_xact_id_if_assigned() IS NOT NULL
  OR (now() <> statement_timestamp() AND NOT EXISTS (SELECT FROM pg_cursors WHERE name = '')) AS inside`;
const EMIT_IF_MARKED = `${EMIT} WHERE strpos(${MARKS}, $3::text) > 0`;

/** A client of node-postgres, or an adapter for another library. `query` resolves to the rows, or to an object with `rows`. */
export interface SqlClient {
  query(text: string, values: (number | string)[]): PromiseLike<unknown>;
}

export interface EmitterOptions {
  /** The cluster's database. The default is 0. */
  db?: number;
  /** As in ioredis. */
  keyPrefix?: string;
}

export interface ScriptDefinition {
  lua: string;
  numberOfKeys?: number;
}

/** A command, with each word in base64. */
type Words = string[];

function encode(name: unknown, args: unknown[], keyPrefix?: string): Words {
  check(name);
  if (typeof args.at(-1) === "function") throw new TypeError("an emitter takes no callbacks: await its promise instead");
  // Flattens arrays, maps and objects, and finds the keys.
  const command = new Command(name.toLowerCase(), args as string[], { keyPrefix });
  return [name.toUpperCase(), ...(command.args as (string | Buffer)[])].map((word) => Buffer.from(word).toString("base64"));
}

async function firstRow<Row>(query: PromiseLike<unknown>): Promise<Row> {
  const result = (await query) as Row[] | { rows: Row[] };
  return (Array.isArray(result) ? result : result.rows)[0];
}

/** Gets a method for each command. Subclasses say where the commands go. */
abstract class Writer {
  readonly #keyPrefix?: string;

  constructor(keyPrefix?: string) {
    this.#keyPrefix = keyPrefix;
  }

  protected abstract take(commands: Words[]): unknown;

  static {
    const define = (method: string, ...name: string[]) => {
      function value(this: Writer, ...args: unknown[]): unknown {
        const [command, ...rest] = [...name, ...args];
        return this.take([encode(command, rest, this.#keyPrefix)]);
      }
      for (const key of [method, `${method}Buffer`]) Object.defineProperty(Writer.prototype, key, { value, writable: true });
    };
    for (const name of Redis.prototype.getBuiltinCommands()) define(name, name);
    define("call");
  }
}

/** The cluster may have lost a script by the time that it is applied, so each call emits the text. */
function defineScript(writer: Writer, name: string, { lua, numberOfKeys }: ScriptDefinition): void {
  const head = numberOfKeys === undefined ? [lua] : [lua, numberOfKeys];
  const method = (...args: unknown[]): unknown => Reflect.get(writer, "eval").call(writer, ...head, ...args);
  Object.assign(writer, { [name]: method, [`${name}Buffer`]: method });
}

class Pipeline extends Writer {
  readonly #commands: Words[] = [];
  readonly #emit: (commands: Words[]) => Promise<void>;

  constructor(emit: (commands: Words[]) => Promise<void>, keyPrefix?: string) {
    super(keyPrefix);
    this.#emit = emit;
  }

  get length(): number {
    return this.#commands.length;
  }

  protected take(commands: Words[]): this {
    this.#commands.push(...commands);
    return this;
  }

  async exec(...args: unknown[]): Promise<[null, undefined][]> {
    const commands = this.#commands.splice(0);
    if (args.some((arg) => arg != null && typeof arg !== "function")) {
      throw new NotEmittableError("an emitter's exec() takes no conditions, since it runs after the SQL commit: check them in a script");
    }
    if (commands.length > 0) await this.#emit(commands);
    return commands.map(() => [null, undefined]);
  }
}

export interface Emitter extends Omit<RedisCommander, "multi"> {}

/**
 * Has the command methods of ioredis, but emits each write on a PostgreSQL connection. It takes effect if that one commits.
 *
 * The methods resolve to `undefined`, whatever their types say. Reads throw `NotEmittableError`.
 */
// biome-ignore lint/suspicious/noUnsafeDeclarationMerging: `Writer` defines these methods
export class Emitter extends Writer {
  readonly #client: SqlClient;
  readonly #db: number;
  readonly #keyPrefix?: string;
  readonly #scripts = new Map<string, ScriptDefinition>();

  constructor(client: SqlClient, { db = 0, keyPrefix }: EmitterOptions = {}) {
    super(keyPrefix);
    if (typeof client?.query !== "function") throw new TypeError("an emitter needs a client of node-postgres, or an object with query()");
    if ("idleCount" in client) {
      throw new TypeError("a Pool would emit outside your transaction: pass the client from pool.connect() that has run BEGIN");
    }
    if (!Number.isInteger(db) || db < 0 || db >= DATABASES) throw new RangeError(`db is ${db}: give a number from 0 to ${DATABASES - 1}`);
    this.#client = client;
    this.#db = db;
    this.#keyPrefix = keyPrefix;
  }

  /** The query starts before this returns, so it keeps its place before a later COMMIT. */
  protected async take(commands: Words[]): Promise<void> {
    await this.#client.query(EMIT, [this.#db, JSON.stringify(commands)]);
  }

  defineCommand(name: string, definition: ScriptDefinition): void {
    this.#scripts.set(name, definition);
    defineScript(this, name, definition);
  }

  /** Its commands take one SQL statement, and are atomic. */
  pipeline(commands: unknown[][] = []): ChainableCommander {
    if (!Array.isArray(commands)) throw new TypeError("an emitter's pipeline takes a list of commands, and no options");
    const pipeline = new Pipeline((words) => this.take(words), this.#keyPrefix);
    for (const [name, definition] of this.#scripts) defineScript(pipeline, name, definition);
    for (const [name, ...args] of commands) {
      if (this.#scripts.has(name as string)) Reflect.get(pipeline, name as string)(...args);
      else Reflect.get(pipeline, "call").call(pipeline, name, ...args);
    }
    return pipeline as unknown as ChainableCommander;
  }

  /** The same as `pipeline`. */
  multi(commands?: unknown[][]): ChainableCommander {
    return this.pipeline(commands);
  }

  /** The name of a list in `db`, which `keyPrefix` doesn't apply to. After the commit, BLPOP on it waits until the commands are applied. */
  async receipt(): Promise<string> {
    return (await firstRow<{ receipt: string }>(this.#client.query(RECEIPT, [this.#db]))).receipt;
  }
}

/** For `addJob`, whose commands aren't ready when it is called. It emits them in the transaction of that moment, or not at all. */
export class LateEmitter extends Emitter {
  readonly #emitIfMarked: (commands: Words[], mark: string) => PromiseLike<unknown>;
  #mark?: string;

  private constructor(client: SqlClient, db: number) {
    super(client, { db });
    this.#emitIfMarked = (commands, mark) => client.query(EMIT_IF_MARKED, [db, JSON.stringify(commands), mark]);
  }

  /** The query starts before this returns, so it keeps its place before a later COMMIT. */
  static async begin(client: SqlClient, db: number): Promise<Emitter> {
    const emitter = new LateEmitter(client, db);
    const { mark, inside } = await firstRow<{ mark: string; inside: boolean }>(client.query(MARK, []));
    if (inside) emitter.#mark = mark;
    return emitter;
  }

  /** Raises no error in SQL, since the connection may be in another's transaction by now. */
  protected override async take(commands: Words[]): Promise<void> {
    if (this.#mark === undefined) return super.take(commands);
    const { count } = await firstRow<{ count: unknown }>(this.#emitIfMarked(commands, this.#mark));
    if (Number(count) === 0) throw new Error("the job was not added, since its transaction has ended: await addJob before COMMIT");
  }
}
