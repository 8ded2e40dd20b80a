// What only getOrLoad for JavaScript has. tests/clients/packages.py runs it with the address of a node.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { getOrLoad, getOrLoadBuffer, Quorate } from "quorate-ioredis";

const options = { ttlMs: 600_000 };

function connect(t) {
  const client = new Quorate([process.argv[2]], { keyPrefix: randomUUID() });
  t.after(() => client.disconnect());
  return client;
}

test("a binary value is cached under the client's prefix", async (t) => {
  const [client, value] = [connect(t), Buffer.from([0, 255, 128])];
  assert.deepEqual(await getOrLoadBuffer(client, "key", () => value, options), value);
  assert.deepEqual(await getOrLoadBuffer(client, "key", assert.fail, options), value);
  assert.deepEqual(await client.getBuffer("key"), value);
});

test("a result of another type is refused, and the lease released", async (t) => {
  const client = connect(t);
  const rows = () => [{ id: 1 }];
  await assert.rejects(getOrLoad(client, "key", rows, options), /return a string/);
  assert.equal(await client.exists("key"), 0);
});

test("the ttl is required", async (t) => {
  const client = connect(t);
  for (const bad of [undefined, 60, { ttl: 60 }, { ttlMs: "60" }, { ttlMs: Number.NaN }]) {
    await assert.rejects(getOrLoad(client, "key", assert.fail, bad), /ttlMs of getOrLoad/);
  }
});

test("tags get the client's prefix, and may be binary", async (t) => {
  const [client, tag] = [connect(t), Buffer.from([0, 255])];
  for (const row of ["old", "new"]) {
    assert.equal(await getOrLoad(client, "key", () => row, { ...options, tags: [tag] }), row);
    assert.equal(await getOrLoad(client, "key", assert.fail, { ...options, tags: [tag] }), row);
    assert.equal(await client.del(tag), 1);
  }
});

test("callers that share a load get buffers of their own", async (t) => {
  const client = connect(t);
  const spoil = async () => (await getOrLoadBuffer(client, "key", () => "row", options)).reverse().toString();
  assert.deepEqual(await Promise.all([spoil(), spoil(), spoil()]), ["wor", "wor", "wor"]);
});

test("another caller loads if the first fails", async (t) => {
  const client = connect(t);
  const loaders = [() => Promise.reject(new Error("no database")), () => "row", assert.fail];
  const results = await Promise.allSettled(loaders.map((load) => getOrLoad(client, "key", load, options)));
  assert.deepEqual([results[0].reason.message, results[1].value, results[2].value], ["no database", "row", "row"]);
});

test("clients and databases share nothing", async (t) => {
  const [client, other] = [connect(t), connect(t)];
  await Promise.all([client.ping(), other.ping()]);
  assert.deepEqual(await Promise.all([client, other].map((its, at) => getOrLoad(its, "key", () => `${at}`, options))), ["0", "1"]);
  const copy = client.duplicate({ db: 1 });
  t.after(() => copy.disconnect());
  await copy.ping();
  assert.deepEqual(await Promise.all([client, copy].map((its, at) => getOrLoad(its, "new", () => `${at}`, options))), ["0", "1"]);
});

test("a loader may ask for its own key", async (t) => {
  const [client, short] = [connect(t), { ...options, leaseMs: 50 }];
  assert.equal(await getOrLoad(client, "key", () => getOrLoad(client, "key", () => "inner", short), short), "inner");
});

test("tags must be an array of names", async (t) => {
  const client = connect(t);
  for (const tags of ["tag", [7], [null], new Set(["tag"])]) {
    await assert.rejects(getOrLoad(client, "key", assert.fail, { ...options, tags }), /tags of getOrLoad/);
  }
});
