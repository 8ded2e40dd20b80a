// What becomes of the commands that a program doesn't await before it closes its client.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { UnknownOutcomeError } from "quorate-ioredis";
import { Mock } from "./mock.mjs";

const PATIENT = { disconnectTimeout: 600_000 };
const LIMIT = { timeout: 30_000 };

async function start(t, options = PATIENT) {
  const node = await new Mock().start(t);
  return [node, await node.connect(options), await node.connect(PATIENT), await node.connect(PATIENT)];
}

for (const close of ["disconnect", "quit"]) {
  test(`a write before ${close}() runs, and only later writes wait for it`, LIMIT, async (t) => {
    const [node, first, second, reader] = await start(t);
    const writes = [first.set("key", "held")];
    first[close]();
    writes.push(second.set("key", "later"));
    second[close]();
    const [finish] = await once(node, "held");
    await reader.get("key");
    finish();
    assert.deepEqual(await Promise.all(writes), ["OK", "OK"]);
    assert.deepEqual(node.log, ["get key", "set key held", "set key later"]);
  });
}

test("a blocking command that was not sent yet is dropped, but not the write before it", LIMIT, async (t) => {
  const [node, client] = await start(t);
  const [write, pop] = [client.set("key", 1), client.blpop("held", 0)];
  client.disconnect();
  await assert.rejects(pop, { name: "Error", message: "Connection is closed." });
  assert.deepEqual([await write, node.log], ["OK", ["set key 1"]]);
});

const OBSTACLES = {
  "a blocking command": [PATIENT, ["blpop", "held", "0"]],
  "a blocking option": [PATIENT, ["lock", "held", "me", "1000", "wait", "0"]],
  "a failover": [PATIENT, ["incr", "held"], (link) => link.destroy()],
  disconnectTimeout: [{ disconnectTimeout: 1 }, ["incr", "held"]],
};
for (const [obstacle, [options, command, cut]] of Object.entries(OBSTACLES)) {
  test(`disconnect() abandons a step at ${obstacle}`, LIMIT, async (t) => {
    const [node, client, other] = await start(t, options);
    const failure = assert.rejects(client.call(...command), UnknownOutcomeError);
    const [, link] = await once(node, "held");
    client.disconnect();
    cut?.(link);
    await Promise.all([other.set("key", "later"), failure]);
    // The client that waits may ask too.
    assert.deepEqual([...new Set(node.log)], ["ABANDON", "set key later"]);
  });
}
