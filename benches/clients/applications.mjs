// One measurement for applications.py: node applications.mjs TEST JOBS SECONDS HOST:PORT…, in a folder with bullmq and ioredis. Prints what
// was done a second as a JSON object. Clients are spread evenly over the addresses.
import { randomUUID } from 'node:crypto';
import { createRequire } from 'node:module';
import { join } from 'node:path';

const require = createRequire(join(process.cwd(), 'package.json'));
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');

const CLIENTS = 64;
const AT_A_TIME = 20; // jobs
const WORKERS = 200; // that wait for one queue
const WARM_UP_MS = 500;
const HOT = 8; // users of the limiters, and locks
const WINDOW_MS = 1000;
const LIMIT = 100; // requests of a user in a window
const LEASE_MS = 10_000;
const RETRY_MS = 10; // after which a client tries a lock again, on average

const [test, jobs, seconds] = [process.argv[2], ...process.argv.slice(3, 5).map(Number)];
const addresses = process.argv.slice(5).map(address => {
  const [host, port] = address.split(':');
  return { host, port: Number(port) };
});
const run = randomUUID();

// The usual scripts: a sorted set of the latest requests, and a bucket in two keys with a common hash tag.
const SLIDING_WINDOW = `
local now, window, limit = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now - window)
if redis.call('ZCARD', KEYS[1]) >= limit then return 0 end
redis.call('ZADD', KEYS[1], now, ARGV[4])
redis.call('PEXPIRE', KEYS[1], window)
return 1`;
const TOKEN_BUCKET = `
local rate, capacity = tonumber(ARGV[1]), tonumber(ARGV[2])
local time = redis.call('TIME')
local now = tonumber(time[1]) + tonumber(time[2]) / 1000000
local tokens = tonumber(redis.call('GET', KEYS[1]) or capacity)
local since = tonumber(redis.call('GET', KEYS[2]) or now)
tokens = math.min(capacity, tokens + math.max(0, now - since) * rate)
local allowed = tokens >= 1 and 1 or 0
local seconds = math.ceil(capacity / rate * 2)
redis.call('SETEX', KEYS[1], seconds, tokens - allowed)
redis.call('SETEX', KEYS[2], seconds, string.format('%.6f', now))
return allowed`;
const RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
// Increments the five keys that it is given, and five that it finds.
const TEN_KEYS = "for _, key in ipairs(KEYS) do redis.call('INCR', key) redis.call('INCR', key .. ':found') end return 1";
const scripts = {
  increment: { numberOfKeys: 1, lua: "return redis.call('INCR', KEYS[1])" },
  twoKeys: { numberOfKeys: 2, lua: "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])" },
  tenKeys: { numberOfKeys: 5, lua: TEN_KEYS },
  slidingWindow: { numberOfKeys: 1, lua: SLIDING_WINDOW },
  tokenBucket: { numberOfKeys: 2, lua: TOKEN_BUCKET },
  release: { numberOfKeys: 1, lua: RELEASE },
};

const below = limit => Math.floor(Math.random() * limit);
const must = (holds, what) => {
  if (!holds) throw new Error(what);
};

async function connect(count) {
  const clients = Array.from({ length: count }, (_, n) => new Redis({ ...addresses[n % addresses.length], scripts }));
  await Promise.all(clients.map(client => client.ping()));
  return clients;
}

// All clients call `once(client, number)` again and again. Returns how often a second it was true.
async function rate(once, many = CLIENTS) {
  const clients = await connect(many);
  const begin = performance.now() + WARM_UP_MS;
  const end = begin + seconds * 1000;
  let count = 0;
  const loop = async (client, n) => {
    while (performance.now() < end) {
      const counts = await once(client, n);
      const now = performance.now();
      if (counts && begin <= now && now < end) count++;
    }
  };
  await Promise.all(clients.map(loop));
  clients.forEach(client => client.disconnect());
  return count / seconds;
}

async function limiters() {
  const granted = {};
  let number = 0;
  const windowed = async client => {
    const user = below(HOT);
    const grants = await client.slidingWindow(`${run}:window:${user}`, Date.now(), WINDOW_MS, LIMIT, `${run}:${number++}`);
    granted[user] = (granted[user] ?? 0) + grants;
    return true;
  };
  const begin = Date.now();
  const sliding = await rate(windowed);
  const most = LIMIT * (Math.ceil((Date.now() - begin) / WINDOW_MS) + 1);
  for (const [user, grants] of Object.entries(granted)) must(grants <= most, `user ${user} got ${grants} grants instead of ${most}`);
  const bucket = await rate(async client => {
    const key = `${run}:{${below(HOT)}}`;
    await client.tokenBucket(`${key}:tokens`, `${key}:timestamp`, LIMIT, LIMIT);
    return true;
  });
  return { 'limiter: sliding window': sliding, 'limiter: token bucket': bucket };
}

async function locks() {
  const locked = async (client, n) => {
    const lock = `${run}:lock:${below(HOT)}`;
    const token = `${n}:${randomUUID()}`;
    if ((await client.set(lock, token, 'PX', LEASE_MS, 'NX')) === null) {
      await new Promise(done => setTimeout(done, 2 * RETRY_MS * Math.random()));
      return false;
    }
    must((await client.release(lock, token)) === 1, `${token} has lost ${lock}`);
    return true;
  };
  return { 'lock: taken and released': await rate(locked) };
}

// Commands and scripts whose keys are mostly on different shards.
async function shards() {
  const key = () => `${run}:${below(100_000)}`;
  const exec = client => client.multi().incr(key()).incr(key()).exec();
  const five = [0, 1, 2, 3, 4].map(n => `${run}:ten:${n}`);
  const turns = Array(CLIENTS).fill(0);
  const backAndForth = (kind, n) => [turns[n]++, turns[n]].map(turn => `${run}:${kind}:${n}:${turn % 2}`);
  const [first] = await connect(1);
  for (let n = 0; n < CLIENTS; n++) {
    await first.set(`${run}:name:${n}:0`, 'v');
    for (const side of [0, 1]) await first.multi().rpush(`${run}:list:${n}:${side}`, 'a', 'b').sadd(`${run}:set:${n}:${side}`, 'a', side).exec();
  }
  return {
    'EXEC of 2 keys': await rate(exec),
    RENAME: await rate((client, n) => client.rename(...backAndForth('name', n))),
    LMOVE: await rate((client, n) => client.lmove(...backAndForth('list', n), 'LEFT', 'RIGHT')),
    SINTERSTORE: await rate((client, n) => client.sinterstore(`${run}:both:${n}`, ...backAndForth('set', n))),
    'EXEC of 2 keys: 1 client': await rate(exec, 1),
    'EVAL of 10 keys, half of them found: 1 client': await rate(client => client.tenKeys(...five), 1),
  };
}

// Scripts and transactions over shards on the same few keys: each kind alone, and both at once.
async function mixed() {
  const pair = () => [0, 1].map(side => `${run}:${2 * below(HOT / 2) + side}`);
  const script = client => client.twoKeys(...pair());
  const exec = client => pair().reduce((multi, key) => multi.incr(key), client.multi()).exec();
  return {
    'eight keys: 32 clients with scripts': await rate(script, CLIENTS / 2),
    'eight keys: 32 clients with EXEC': await rate(exec, CLIENTS / 2),
    'eight keys: both together': await rate((client, n) => (n % 2 ? script : exec)(client)),
  };
}

// Scripts on one key that further clients write by plain commands.
async function fairness() {
  const calls = Array(CLIENTS).fill(0);
  const once = (client, n) => (n < CLIENTS ? client.increment(run).then(() => ++calls[n]) : client.incr(run).then(() => false));
  const all = await rate(once, CLIENTS + HOT);
  const slowest = (all * Math.min(...calls)) / calls.reduce((sum, count) => sum + count);
  return { 'hot key: the mean client': all / CLIENTS, 'hot key: the slowest client': slowest };
}

// Tasks that share one connection, as most Node.js programs have it.
async function shared() {
  const [client] = await connect(1);
  const set = () => client.set(`${run}:${below(100_000)}`, 'v');
  const rates = {
    'one connection: 8 tasks with SET': await rate(set, 8),
    'one connection: Promise.all of 10 SETs': await rate(() => Promise.all(Array.from({ length: 10 }, set)), 1),
  };
  client.disconnect();
  return rates;
}

// Workers wait for one queue. Each producer adds its next element when a worker has got the last one.
async function handedOver(count, add, take) {
  const [workers, waiting] = [await connect(count), new Map()];
  let over = false;
  const work = async (worker, n) => {
    for (;;) waiting.get(await take(worker, n))();
  };
  workers.forEach((worker, n) => work(worker, n).catch(error => must(over, error)));
  const produce = (client, n) => Promise.all([new Promise(taken => waiting.set(`${n}`, taken)), add(client, n)]);
  const elements = await rate(produce, AT_A_TIME);
  over = true;
  workers.forEach(worker => worker.disconnect());
  return elements;
}

async function waiters() {
  const [rates, [first]] = [{}, await connect(1)];
  for (const count of [AT_A_TIME, WORKERS]) {
    const [list, sorted, stream] = ['list', 'sorted', 'stream'].map(kind => `${run}:${kind}:${count}`);
    await first.xgroup('CREATE', stream, 'g', '$', 'MKSTREAM');
    const read = (worker, n) => worker.xreadgroup('GROUP', 'g', n, 'COUNT', 1, 'BLOCK', 0, 'STREAMS', stream, '>');
    const ways = {
      BLMOVE: [(client, n) => client.rpush(list, n), (worker, n) => worker.blmove(list, `${list}:${n}`, 'LEFT', 'RIGHT', 0)],
      BZPOPMIN: [(client, n) => client.zadd(sorted, Date.now(), n), async worker => (await worker.bzpopmin(sorted, 0))[1]],
      XREADGROUP: [(client, n) => client.xadd(stream, '*', 'n', n), async (worker, n) => (await read(worker, n)).flat(4).at(-1)],
    };
    for (const [name, [add, take]] of Object.entries(ways)) rates[`${name}: ${count} workers`] = await handedOver(count, add, take);
  }
  return rates;
}

async function bullmq() {
  const queues = addresses.map(connection => new Queue(run, { connection }));
  await Promise.all(queues.map(queue => queue.waitUntilReady()));
  const begin = performance.now();
  let next = 0;
  const adds = async (_, n) => {
    while (next < jobs) await queues[n % queues.length].add('job', { number: next++ });
  };
  await Promise.all(Array.from({ length: AT_A_TIME }, adds));
  const added = performance.now();

  let [done, finish] = [0];
  const finished = new Promise(resolve => (finish = resolve));
  const workers = addresses.map((address, n) => {
    const concurrency = Math.floor((AT_A_TIME + n) / addresses.length); // AT_A_TIME in all
    const connection = { ...address, maxRetriesPerRequest: null };
    return new Worker(run, async job => job.data.number, { connection, concurrency, autorun: false });
  });
  await Promise.all(workers.map(worker => worker.waitUntilReady()));
  const ready = performance.now();
  for (const worker of workers) {
    worker.on('completed', () => ++done === jobs && finish());
    worker.run();
  }
  await finished;
  const end = performance.now();
  await Promise.all(workers.map(worker => worker.close()));
  return { 'BullMQ: add': (jobs / (added - begin)) * 1000, 'BullMQ: process': (jobs / (end - ready)) * 1000 };
}

console.log(JSON.stringify(await { limiters, locks, shards, mixed, fairness, shared, waiters, bullmq }[test]()));
process.exit(0);
