import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { Quorate } from "quorate-ioredis";
import { Mock, NO_HANDSHAKE } from "./mock.mjs";

const optionsOf = (target, options) => new Quorate(target, { ...options, lazyConnect: true }).options;

test("a URL gives the login, the database and TLS", () => {
  const { host, port, username, password, db, tls, family } = optionsOf("rediss://me:a%2F:b,@c@[::1],h2:7002/3?family=6", { db: 1 });
  assert.deepEqual([host, port, username, password, db, tls, family], ["::1", 6379, "me", "a/:b,@c", 3, {}, 6]);
  assert.deepEqual(optionsOf("rediss://h:1", { tls: { ca: "ours" } }).tls, { ca: "ours" });
});

test("a deadline ends before the cluster may forget a write", () => {
  optionsOf(["h:1"], { deadline: 599_999 });
  assert.throws(() => optionsOf(["h:1"], { deadline: Infinity }), /below 600000/);
  assert.throws(() => optionsOf("redis://h?deadline=600000"), /below 600000/);
});

test("further nodes may be in the query", async (t) => {
  const node = await new Mock().start(t);
  const broken = await new Mock().start(t);
  broken.on("held", (_, link) => link.destroy());
  node.id = broken.id;
  node.on("held", (finish) => finish());
  const client = new Quorate(`redis://${broken.address}?node=${broken.address}&node=${node.address}`, NO_HANDSHAKE);
  t.after(() => client.disconnect());
  await client.get("held");
  assert.deepEqual(node.log, ["get held"]);
});

test("no error shows the password", () => {
  const urls = [
    "me:secret@",
    "me:secret@h:0",
    "me:secret/x@h",
    "me:1?secret@h",
    "me:secret#@h",
    "me:secret%@h",
    "me:secret",
    ":secret@h/x",
  ];
  const others = ["http://me:secret@h", "redis://h?node=me:secret", "redis://h?db=secret", ["redis://me:secret@h:1"]];
  for (const target of [...urls.map((rest) => `redis://${rest}`), ...others]) {
    assert.throws(
      () => optionsOf(target),
      (error) => error instanceof TypeError && !inspect(error).includes("secret"),
    );
  }
});
