// What only the transactions for JavaScript have. tests/clients/packages.py runs it with the address of a node.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";
import { Redis } from "ioredis";
import { Emitter, execIf, NotEmittableError, Quorate, runTransaction } from "quorate-ioredis";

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

test("no form of exec drops its conditions", async (t) => {
  const client = connect(t);
  const plain = new Redis(`redis://${process.argv[2]}`, { keyPrefix: client.options.keyPrefix });
  t.after(() => plain.disconnect());
  const unpipelined = async (exec) => {
    await client.multi({ pipeline: false });
    await client.incr("count");
    return exec();
  };
  const forms = {
    exec: (...words) => client.multi().incr("count").exec(...words),
    list: (...words) => client.multi([["incr", "count"]]).exec(words),
    buffers: (...words) => client.multi().incr("count").execBuffer(...words.map((word) => Buffer.from(word))),
    callback: (...words) => promisify((done) => client.multi().incr("count").exec(...words, done))(),
    inline: async (...words) => (await client.pipeline().multi().incr("count").exec(...words).exec()).at(-1)[1],
    unpipelined: (...words) => unpipelined(() => client.exec(...words)),
    unpipelinedBuffer: (...words) => unpipelined(() => client.execBuffer(...words)),
    unpipelinedCallback: (...words) => unpipelined(promisify((done) => client.exec(...words, done))),
    plain: (...words) => execIf(plain.multi().incr("count"), ...words),
  };
  await client.set("taken", "NX");
  let count = 0;
  for (const [name, form] of Object.entries(forms)) {
    assert.equal(await form("IFEQ", "taken", "NX", "NX", "taken"), null, name);
    assert.equal((await form("IFEQ", "taken", "NX", "XX", "taken")).flat().at(-1), ++count, name);
  }
  await assert.rejects(forms.exec("NX"), /EXECABORT/);
  assert.throws(() => client.pipeline().incr("count").exec("NX", "taken"), /need a transaction/);
  assert.deepEqual(await client.multi().get("count").exec(undefined), [[null, String(count)]]);
});

test("an emitter refuses conditions", async () => {
  const emitter = new Emitter({ query: assert.fail });
  await assert.rejects(emitter.multi().incr("count").exec("NX", "count"), NotEmittableError);
});
