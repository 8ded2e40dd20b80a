// What giving up means for a connection that all callers share, and for the retries of ioredis.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { Quorate } from "quorate-ioredis";
import { Mock, NO_HANDSHAKE } from "./mock.mjs";

const LIMIT = { timeout: 30_000 };

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

test("commandTimeout ends only the calls that have only reads", LIMIT, async (t) => {
  const node = await new Mock().start(t);
  const client = (await node.connect({ commandTimeout: 20, enableAutoPipelining: true })).duplicate();
  t.after(() => client.disconnect());
  await once(client, "ready");
  const { stream } = client;
  const held = once(node, "held");
  const others = [client.set("held", 1), client.pipeline().get("a").set("a", 1).exec(), client.xread("STREAMS", "a", 0)];
  await Promise.all([client.get("a"), client.multi().get("a").exec()].map((read) => assert.rejects(read, /Command timed out/)));
  (await held)[0]();
  assert.deepEqual((await Promise.all(others)).flat(2), ["OK", null, "OK", null, "OK", "OK"]);
  assert.equal(client.stream, stream);
});

test("a read that shares its step with a write has no unknown outcome", LIMIT, async (t) => {
  const node = await new Mock().start(t);
  const client = await node.connect();
  client.on("error", (error) => t.diagnostic(error.message));
  node.on("held", (_, link) => link.write("+FAIL 0 0 0 2\r\nno"));
  const calls = [client.get("a"), client.incr("held"), client.multi().get("a").exec(), client.multi().incr("a").exec()];
  const names = (await Promise.allSettled(calls)).map(({ reason }) => reason.name);
  assert.deepEqual(names, ["Error", "UnknownOutcomeError", "Error", "UnknownOutcomeError"]);
});

test("the first call waits for a node that listens later", LIMIT, async (t) => {
  const port = await freePort();
  const client = new Quorate([`127.0.0.1:${port}`], NO_HANDSHAKE).on("error", (error) => t.diagnostic(error.message));
  t.after(() => client.disconnect());
  const write = client.set("key", 1);
  await once(client, "error");
  await new Mock().start(t, port);
  assert.equal(await write, "OK");
});

for (const options of [{ retryStrategy: () => null }, { maxRetriesPerRequest: 1 }, { deadline: 1, maxRetriesPerRequest: 1000 }]) {
  test(`${Object.keys(options)[0]} ends the wait for addresses that refuse, with the cause`, LIMIT, async (t) => {
    const client = new Quorate([`127.0.0.1:${await freePort()}`], options).on("error", (error) => t.diagnostic(error.message));
    t.after(() => client.disconnect());
    await assert.rejects(client.incr("key"), /ECONNREFUSED/);
  });
}
