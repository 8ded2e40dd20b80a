// WATCH and MULTI end with their connection, although ioredis goes on with a new one.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Mock } from "./mock.mjs";

const it = (name, body) =>
  test(name, { timeout: 30_000 }, async (t) => {
    const node = await new Mock().start(t);
    await body(node, await node.connect({ retryStrategy: () => 1 }));
  });

/** Resolves when the connection has ended, and the next one is not ready yet. */
function lose(client) {
  client.stream.destroy();
  return once(client, "reconnecting");
}

const transact = (client) => client.pipeline().multi().set("a", 1).exec().exec();
const errorOf = async (replies) => `${(await replies).at(-1)[0]}`;

for (const isReady of [false, true]) {
  it(`no EXEC runs without its WATCH, ${isReady ? "after" : "during"} a reconnect`, async (node, client) => {
    await client.watch("a");
    await lose(client);
    if (isReady) await client.call("WATCH", "b");
    await assert.rejects(client.multi().set("a", 1).exec(), /connection.*WATCH/);
    assert.deepEqual(node.log.slice(-3), ["multi", "set a 1", "DISCARD"]);
    await client.watch("a");
    await transact(client);
    assert.equal(node.log.at(-1), "exec");
  });
}

it("an EXEC that ioredis sends again needs its WATCH to be sent again, too", async (node, client) => {
  await client.watch("a");
  const alone = transact(client);
  await lose(client);
  assert.match(await errorOf(alone), /WATCH/);
  assert.ok(!node.log.includes("exec"));
  await Promise.all([client.watch("a"), transact(client), lose(client)]);
  assert.deepEqual(node.log.slice(-4), ["watch a", "multi", "set a 1", "exec"]);
});

it("a WATCH that has ended or failed keeps no EXEC from running", async (node, client) => {
  const ends = [() => client.unwatch(), () => transact(client), () => Promise.all([client.multi({ pipeline: false }), client.discard()])];
  for (const end of ends) {
    await client.watch("a").then(end);
    await lose(client);
    await transact(client);
    assert.equal(node.log.at(-1), "exec");
  }
  await lose(client);
  const watch = client.watch("a");
  client.flushQueue(new Error("given up"));
  await assert.rejects(watch, /given up/);
  await transact(client);
  assert.equal(node.log.at(-1), "exec");
});

it("no command runs without its MULTI", async (node, client) => {
  await client.multi({ pipeline: false });
  await client.set("a", 1);
  await lose(client);
  await assert.rejects(client.set("b", 1), /connection.*MULTI/);
  await assert.rejects(client.exec(), /connection.*MULTI/);
  await client.set("c", 1);
  assert.deepEqual(
    node.log.filter((command) => /^(set|exec)/.test(command)),
    ["set a 1", "set c 1"],
  );
});
