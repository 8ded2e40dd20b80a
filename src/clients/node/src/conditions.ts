// The conditions of EXEC. ioredis takes the arguments of `exec()` for a callback, and drops them.
import type { ChainableCommander, Redis, RedisValue } from "ioredis";

type Replies = [error: Error | null, result: unknown][] | null;
type Method = (...args: unknown[]) => unknown;

const EXECS = ["exec", "execBuffer"] as const;

/** The node refuses a list that is malformed, so it doesn't matter which of its words get the prefix. */
function withPrefix(conditions: unknown[], { options }: Pick<Redis, "options">): unknown[] {
  const words = conditions.flat();
  const bytes = (word: unknown) => (Buffer.isBuffer(word) ? word : Buffer.from(String(word)));
  for (let at = 0; options.keyPrefix && at + 1 < words.length; at += /^IF/i.test(String(words[at])) ? 3 : 2) {
    words[at + 1] = Buffer.concat([bytes(options.keyPrefix), bytes(words[at + 1])]);
  }
  return words;
}

/** Separates the conditions from the callback, which may be given as `undefined`. */
function split(args: unknown[]): [conditions: unknown[], callback: unknown[]] {
  const hasCallback = typeof args.at(-1) === "function" || (args.length === 1 && args[0] == null);
  return hasCallback ? [args.slice(0, -1), args.slice(-1)] : [args, []];
}

/** Ends the open MULTI of a pipeline, and sends nothing yet. The method of its class passes arguments on in that case. */
function queueExec(pipeline: object, conditions: unknown[], callback: unknown[] = []): unknown {
  if (!(Reflect.get(pipeline, "_transactions") > 0))
    throw new TypeError("conditions need a transaction: use multi() in place of pipeline()");
  return Object.getPrototypeOf(pipeline).exec.call(pipeline, ...withPrefix(conditions, pipeline as Redis), ...callback);
}

/**
 * Runs a transaction from `multi()` of any ioredis client, if all conditions hold at its commit. Otherwise it resolves to `null`.
 *
 * @param conditions Any number of `"NX", key`, `"XX", key`, `"IFEQ", key, value` and `"IFNE", key, value`.
 */
export async function execIf(transaction: ChainableCommander, ...conditions: RedisValue[]): Promise<Replies> {
  queueExec(transaction, conditions);
  return transaction.exec();
}

/** After `multi()`, `exec()` also sends the commands. In a `pipeline()`, the one that ends a MULTI only queues its EXEC. */
function passConditions(pipeline: Record<string, Method>, sends: boolean): unknown {
  for (const name of EXECS) {
    const original = pipeline[name];
    pipeline[name] = (...args) => {
      const [conditions, callback] = split(args);
      if (conditions.length === 0) return original.apply(pipeline, args);
      if (!sends) return queueExec(pipeline, conditions, callback);
      queueExec(pipeline, conditions);
      return original.apply(pipeline, callback);
    };
  }
  return pipeline;
}

/** For a subclass of `Redis`. Its methods are declared by interfaces that differ between versions, so a class can't override them. */
export function addConditions(subclass: { prototype: Redis }): void {
  const own = subclass.prototype as unknown as Record<string, Method>;
  const inherited: Record<string, Method> = Object.getPrototypeOf(own);
  for (const name of ["multi", "pipeline"]) {
    own[name] = function (this: Redis, ...args) {
      const result = inherited[name].apply(this, args);
      return Reflect.get(result as object, "isPipeline") ? passConditions(result as Record<string, Method>, name === "multi") : result;
    };
  }
  // These end a `multi({ pipeline: false })`.
  own.execBuffer = function (this: Redis, ...args) {
    const [conditions, callback] = split(args);
    return inherited.execBuffer.call(this, ...withPrefix(conditions, this), ...callback.filter(Boolean));
  };
  own.exec = function (this: Redis, ...args) {
    const [conditions, [callback]] = split(args);
    if (conditions.length === 0) return inherited.exec.apply(this, args);
    const pair = (reply: unknown) => (reply instanceof Error ? [reply] : [null, reply]);
    const sent = this.call("exec", withPrefix(conditions, this) as RedisValue[]);
    const result = sent.then((replies) => (Array.isArray(replies) ? replies.map(pair) : replies));
    if (typeof callback === "function") result.then((replies) => callback(null, replies), callback as Method);
    return result;
  };
}
