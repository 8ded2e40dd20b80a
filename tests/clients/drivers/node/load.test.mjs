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
