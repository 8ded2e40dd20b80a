// Drives quorate-ioredis for tests/clients/packages.py: one JSON request and one reply per line.
import { on } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { type ChainableCommander, Redis, ReplyError } from "ioredis";
import { execIf, getOrLoad, Quorate, runTransaction, UnknownOutcomeError } from "quorate-ioredis";

/** With its default of 20, ioredis 6 tries wrong addresses for longer than the suite waits. */
const RETRIES = 5;
const RACE_LOAD_MS = 20;

interface Config {
  nodes: string[];
  url?: string;
  user?: string;
  password?: string;
  db?: number;
  ca?: string;
  resp3?: boolean;
  deadline_ms?: number;
  timeout_ms?: number;
  prefix?: string;
  plain?: boolean;
  sentinel?: boolean;
}

/** Each operation has only some of these. */
interface Request {
  op: Exclude<keyof Driver, "close">;
  config: Config;
  args: string[];
  commands: string[][];
  conditions: string[][];
  key: string;
  keys: string[];
  source: string;
  channel: string;
  workers: number;
  count: number;
  multi?: boolean;
  keeps_errors?: boolean;
  value: string | null;
  ttl_ms: number;
  lease_ms: number;
  leases_ms: number[];
  tags: string[];
  rounds: number;
  tries: number;
  swallow: boolean;
  pipelined: boolean;
  fail: string;
}

function logErrors(client: Redis): Redis {
  return client.on("error", (error) => console.error(`error event: ${error.message}`));
}

function connect(config: Config): Redis {
  const tls = config.ca ? { ca: readFileSync(config.ca) } : undefined;
  const options = {
    username: config.user,
    password: config.password,
    db: config.db,
    tls,
    keyPrefix: config.prefix,
    protocol: config.resp3 ? 3 : 2,
    commandTimeout: config.timeout_ms,
    lazyConnect: true,
  } as const;
  if (config.sentinel) {
    const sentinels = config.nodes.map((node) => ({ host: node.split(":")[0], port: Number(node.split(":")[1]) }));
    return logErrors(new Redis({ ...options, name: "mymaster", sentinels }));
  }
  return logErrors(
    config.plain
      ? new Redis(`redis://${config.nodes[0]}`, options)
      : new Quorate(config.url ?? config.nodes, { ...options, deadline: config.deadline_ms, maxRetriesPerRequest: RETRIES }),
  );
}

async function run(batch: ChainableCommander, commands: string[][], keepsErrors = false) {
  for (const [name, ...args] of commands) batch.call(name, ...args);
  return (await batch.exec())?.map(([error, reply]) => {
    if (error && !keepsErrors && !(error instanceof ReplyError)) throw error;
    return error ?? reply;
  });
}

class Driver {
  #client: Redis;
  #subscriber?: Redis;
  #background?: Redis;
  #latest?: Redis;
  #messages?: AsyncIterator<string[]>;
  #scripts: string[] = [];
  #workers: Promise<void>[] = [];
  #held: { gate: { calls: number; open: () => void }; results: Promise<unknown> }[] = [];
  #isRunning = false;
  #counts = { acknowledged: 0, errors: 0, wrong: 0, first_error: null as string | null };

  constructor(config: Config) {
    this.#client = connect(config);
  }

  close() {
    this.#isRunning = false;
    this.#client.disconnect();
    this.#subscriber?.disconnect();
    this.abandon();
  }

  open({ config }: Request) {
    this.close();
    [this.#client, this.#subscriber, this.#scripts] = [connect(config), undefined, []];
    return "OK";
  }

  call({ args: [name, ...args] }: Request) {
    return this.#client.call(name, ...args);
  }

  begin({ args: [name, ...args] }: Request) {
    this.#background = logErrors(this.#client.duplicate());
    this.#background.call(name, ...args).catch((error) => console.error(`in the background: ${error.message}`));
    return "OK";
  }

  abandon() {
    this.#background?.disconnect();
    this.#background = undefined;
    return "OK";
  }

  async burst({ key, count }: Request) {
    const results = await Promise.allSettled(Array.from({ length: count }, () => this.#client.incr(key)));
    return results.flatMap((result) => (result.status === "rejected" ? [String(result.reason)] : []));
  }

  pipeline({ commands, keeps_errors }: Request) {
    return run(this.#client.pipeline(), commands, keeps_errors);
  }

  multi({ commands }: Request) {
    return run(this.#client.multi(), commands);
  }

  async conditional({ commands, conditions, key, args }: Request) {
    if (key) await this.#client.watch(key);
    if (args.length > 0) await this.#client.call(args[0], ...args.slice(1));
    const transaction = this.#client.multi();
    for (const [name, ...rest] of commands) transaction.call(name, ...rest);
    return (await execIf(transaction, ...conditions.flat()))?.map(([error, reply]) => error ?? reply);
  }

  async watch({ key }: Request) {
    for (;;) {
      await this.#client.watch(key);
      const next = Number(await this.#client.get(key)) + 1;
      if (await this.#client.multi().set(key, next).exec()) return next;
    }
  }

  async script({ source, keys, args, multi }: Request) {
    if (!this.#scripts.includes(source)) this.#client.defineCommand(`script${this.#scripts.push(source) - 1}`, { lua: source });
    const target = multi ? this.#client.multi() : this.#client;
    const result = Reflect.get(target, `script${this.#scripts.indexOf(source)}`).call(target, keys.length, ...keys, ...args);
    return multi ? (await run(result, []))?.[0] : result;
  }

  load({ key, tags, value, commands, workers, ttl_ms: ttlMs, lease_ms: leaseMs }: Request, pause?: () => Promise<void>) {
    const loader = async () => {
      for (const [name, ...args] of commands) await this.#client.call(name, ...args);
      await pause?.();
      return value;
    };
    return Promise.all(Array.from({ length: workers }, () => getOrLoad(this.#client, key, loader, { ttlMs, leaseMs, tags })));
  }

  begin_load(request: Request) {
    const gate = { calls: 0, open: () => {} };
    const opened = new Promise<void>((resolve) => {
      gate.open = resolve;
    });
    const results = this.load(request, () => {
      gate.calls++;
      return opened;
    });
    this.#held.push({ gate, results });
    return "OK";
  }

  loads() {
    return this.#held.map(({ gate }) => gate.calls);
  }

  end_load() {
    const oldest = this.#held.shift();
    oldest?.gate.open();
    return oldest?.results;
  }

  async race({ key, tags, leases_ms }: Request) {
    const results: unknown[] = [];
    const worker = async (leaseMs: number) => {
      while (!(await this.#client.exists(`${key}:stop`))) {
        let loads = 0;
        const loader = async () => {
          loads++;
          const row = await this.#client.get(`${key}:row`);
          await sleep(Math.random() * RACE_LOAD_MS);
          return Number(row) % 4 ? row : null;
        };
        const floor = await this.#client.get(`${key}:floor`);
        const got = await getOrLoad(this.#client, key, loader, { ttlMs: 300_000, leaseMs, tags });
        results.push([floor, got, await this.#client.get(`${key}:row`), loads]);
      }
    };
    await Promise.all(leases_ms.map(worker));
    return results;
  }

  async transaction(request: Request) {
    for (const [first, source] of request.commands) if (first === "SCRIPT") this.#client.defineCommand("step", { lua: source });
    const results: unknown[] = [];
    const worker = async () => {
      for (let round = 0; round < request.rounds; round++) {
        let calls = 0;
        results.push(await runTransaction(this.#client, (tx) => this.#steps(request, tx, ++calls === 1), { tries: request.tries }));
      }
    };
    await Promise.all(Array.from({ length: request.workers }, worker));
    return results;
  }

  async #steps({ commands, swallow, pipelined, fail }: Request, tx: Redis, isFirst: boolean) {
    this.#latest = tx;
    const pipeline = tx.pipeline();
    const replies: unknown[] = [];
    const hide = (error: unknown) => swallow || Promise.reject(error);
    const keep = (reply: Promise<unknown>) => reply.then((value) => replies.push(value), hide);
    for (const [first, ...rest] of commands) {
      if (first === "OUTSIDE" || first === "FIRST") {
        if (isFirst || first === "OUTSIDE") await this.#client.call(rest[0], ...rest.slice(1));
      } else if (first === "SCRIPT") await keep(Reflect.get(tx, "step").call(tx, 1, rest[1]));
      else if (pipelined) pipeline.call(first, ...rest);
      else await keep(first === "GET" ? tx.get(rest[0]) : tx.call(first, ...rest));
    }
    for (const [error, reply] of (await pipeline.exec()) ?? []) await keep(error ? Promise.reject(error) : Promise.resolve(reply));
    if (fail) throw fail === "abort" ? { error: "no Error, on purpose" } : new Error("on purpose");
    return replies;
  }

  late({ args: [name, ...args] }: Request) {
    return this.#latest?.call(name, ...args);
  }

  async subscribe({ channel }: Request) {
    if (!this.#subscriber) {
      this.#subscriber = logErrors(this.#client.duplicate());
      this.#messages = on(this.#subscriber, "message");
    }
    await this.#subscriber.subscribe(channel);
    return "OK";
  }

  async message() {
    return (await this.#messages?.next())?.value[1];
  }

  start({ key, workers }: Request) {
    this.#isRunning = true;
    this.#counts = { acknowledged: 0, errors: 0, wrong: 0, first_error: null };
    this.#workers = Array.from({ length: workers }, (_, index) => this.#count(`${key}:${index}`));
    return "OK";
  }

  async stop() {
    this.#isRunning = false;
    await Promise.all(this.#workers);
    return this.#counts;
  }

  async #count(key: string) {
    let previous = 0;
    while (this.#isRunning) {
      try {
        const reply = await this.#client.incr(key);
        this.#counts.acknowledged++;
        if (reply !== previous + 1) this.#counts.wrong++;
        previous = reply;
      } catch (error) {
        this.#counts.errors++;
        this.#counts.first_error ??= String(error);
        await new Promise(setImmediate);
      }
    }
  }
}

function withErrors(_key: string, value: unknown) {
  return value instanceof Error ? { error: value.message, id: value instanceof UnknownOutcomeError ? value.id : undefined } : value;
}

const driver = new Driver(JSON.parse(process.argv[2]));
for await (const line of createInterface({ input: process.stdin })) {
  const request: Request = JSON.parse(line);
  try {
    console.log(JSON.stringify({ ok: (await driver[request.op](request)) ?? null }, withErrors));
  } catch (error) {
    console.log(JSON.stringify(error, withErrors));
  }
}
driver.close();
