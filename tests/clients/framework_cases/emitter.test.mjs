// `Emitter` of the package for Node.js.
import assert from "node:assert/strict";
import { test } from "node:test";
import postgres from "postgres";
import { Emitter, NotEmittableError } from "quorate-ioredis";
import { catchUp, cluster, pool, setup, transaction } from "./common.mjs";

const ALL_BYTES = Buffer.from(Array.from({ length: 256 }, (_, at) => at));
const VALUES = [ALL_BYTES, "", "'); DROP SCHEMA quorate; -- $1 \\ {NULL}", "grüß\0", Buffer.alloc(100_000)];
const APPEND = "return redis.call('RPUSH', KEYS[1], ARGV[1])";

test("writes arrive after the commit, and not after a rollback", async (t) => {
  const cache = cluster(t, 3);
  await transaction("ROLLBACK", (client) => new Emitter(client, { db: 3 }).rpush("list", "rolled back"));
  const receipt = await transaction("COMMIT", async (client) => {
    const emitter = new Emitter(client, { db: 3 });
    assert.equal(await emitter.rpush("list", ...VALUES), undefined);
    await catchUp(t);
    assert.equal(await cache.exists("list"), 0);
    return emitter.receipt();
  });
  assert.deepEqual(await cache.blpop(receipt, 30), [receipt, "applied"]);
  assert.deepEqual(
    await cache.lrangeBuffer("list", 0, -1),
    VALUES.map((value) => Buffer.from(value)),
  );
});

test("a write that isn't awaited stays in its transaction", async (t) => {
  await transaction("ROLLBACK", (client) => void new Emitter(client).set("unawaited", 1));
  await catchUp(t);
  assert.equal(await cluster(t).exists("unawaited"), 0);
});

test("methods, pipelines and scripts take the arguments of ioredis", async (t) => {
  await transaction("COMMIT", async (client) => {
    const emitter = new Emitter(client, { keyPrefix: "shop:" });
    emitter.defineCommand("append", { lua: APPEND, numberOfKeys: 1 });
    await emitter.hset("hash", { a: 1, b: 2 });
    await emitter.mset(new Map([["string", "v"]]));
    await emitter.call("RPUSH", "list", [1, 2]);
    await emitter.append("list", 3);
    const pipeline = emitter.multi().rpush("list", 4).append("list", 5).eval(APPEND, 1, "list", 6);
    assert.deepEqual(await pipeline.exec(), Array(3).fill([null, undefined]));
    const listed = [
      ["rpush", "list", 7],
      ["append", "list", 8],
    ];
    await emitter.pipeline(listed).exec();
    emitter.pipeline().rpush("list", "never executed");
  });
  await catchUp(t);
  const cache = cluster(t);
  assert.deepEqual(await cache.hgetall("shop:hash"), { a: "1", b: "2" });
  assert.equal(await cache.get("shop:string"), "v");
  assert.deepEqual(await cache.lrange("shop:list", 0, -1), [..."12345678"]);
});

test("another library needs only an adapter", async (t) => {
  const sql = postgres(setup.url);
  t.after(() => sql.end());
  const receipt = await sql.begin(async (tx) => {
    const emitter = new Emitter({ query: (text, values) => tx.unsafe(text, values) });
    await emitter.set("adapted", ALL_BYTES);
    return emitter.receipt();
  });
  assert.deepEqual(await cluster(t).blpop(receipt, 30), [receipt, "applied"]);
  assert.deepEqual(await cluster(t).getBuffer("adapted"), ALL_BYTES);
});

test("only writes are taken", () =>
  transaction("COMMIT", (client) => {
    const emitter = new Emitter(client);
    for (const name of setup.taken) emitter.pipeline().call(name, "key");
    for (const name of setup.refused) assert.throws(() => emitter.call(name, "key"), NotEmittableError, name);
    assert.throws(() => emitter.getBuffer("key"), /GET can't be emitted, since it only reads/);
    assert.throws(() => emitter.multi().select(1), /SELECT can't be emitted, since it acts on the connection/);
    assert.throws(() => emitter.multi({ pipeline: false }), /no options/);
    assert.throws(() => emitter.call(), /not the name of a command/);
    assert.throws(() => emitter.del("key", () => {}), /no callbacks/);
  }));

test("wrong clients are refused, and errors of PostgreSQL are passed on", async () => {
  assert.throws(() => new Emitter(pool), /outside your transaction/);
  assert.throws(() => new Emitter(setup.url), /needs a client/);
  await transaction("ROLLBACK", async (client) => {
    for (const db of [-1, 16384, "1", 0.5]) assert.throws(() => new Emitter(client, { db }), RangeError);
    await assert.rejects(client.query("SELECT 1 / 0"));
    await assert.rejects(new Emitter(client).del("key"), /transaction is aborted/);
    await assert.rejects(new Emitter(client).multi().del("key").exec(), /transaction is aborted/);
  });
});
