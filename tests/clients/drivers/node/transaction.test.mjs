// What only runTransaction for JavaScript has. tests/clients/packages.py runs it with the address of a node.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";
import { Quorate, runTransaction } from "quorate-ioredis";

function connect(t, options = {}) {
  const client = new Quorate([process.argv[2]], { keyPrefix: randomUUID(), ...options });
  t.after(() => client.disconnect());
  return client;
}

test("the next transaction gets the same connection, which closes with the client", async (t) => {
  const client = connect(t);
  const stream = await runTransaction(client, (tx) => tx.stream);
  assert.notEqual(stream, client.stream);
  assert.equal(await runTransaction(client, (tx) => tx.stream), stream);
  stream.ref();
  client.disconnect();
  await once(stream, "close");
  await assert.rejects(runTransaction(client, assert.fail), /Connection is closed/);
});

test("an idle connection doesn't keep the process alive", async () => {
  const program = `
    const { Quorate, runTransaction } = require("quorate-ioredis");
    const client = new Quorate([process.argv[1]], { lazyConnect: true });
    runTransaction(client, (tx) => tx.stream).then((stream) => process.on("exit", () => console.log(stream.writable)));`;
  const { stdout } = await promisify(execFile)(process.execPath, ["-e", program, process.argv[2]], { cwd: new URL(".", import.meta.url) });
  assert.equal(stdout, "true\n");
});

test("it follows the client's database, and commits commands that nobody awaits", async (t) => {
  const client = connect(t, { enableAutoPipelining: true, enableOfflineQueue: false });
  await once(client, "ready");
  for (const db of [0, 2]) {
    await client.select(db);
    await runTransaction(client, (tx) => void tx.incr("key"));
    assert.equal(await client.get("key"), "1");
  }
});

test("transactions can't be nested", async (t) => {
  const nested = (tx) => runTransaction(tx, assert.fail);
  await assert.rejects(runTransaction(connect(t), nested), /nested/);
});
