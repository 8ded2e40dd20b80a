import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { Quorate } from "quorate-ioredis";

test("a blocked event loop is no silent node", async (t) => {
  let links = 0;
  const node = createServer({ noDelay: true }, (link) => {
    links += 1;
    link.on("error", () => {});
    link.on("data", (chunk) => {
      const step = /STEP\r\n\$(\d+)/.exec(chunk);
      if (!step) return link.write("+cluster\r\n");
      const reply = chunk.includes("ping") ? "+PONG\r\n" : "";
      setImmediate(() => {
        link.write(`+DONE ${step[1]} 0 0 ${reply.length}\r\n${reply}`);
        if (reply && links === 1) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3200);
      });
    });
  });
  await once(node.listen(0, "127.0.0.1").unref(), "listening");
  const client = new Quorate([`127.0.0.1:${node.address().port}`], { protocol: 2, enableReadyCheck: false, disableClientInfo: true });
  t.after(() => client.disconnect());
  assert.equal(await client.ping(), "PONG");
  assert.equal(links, 1);
});
