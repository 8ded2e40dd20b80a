// A node that answers OK to each command, except in the steps that a test holds.
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:net";
import { Quorate } from "quorate-ioredis";

export const NO_HANDSHAKE = { protocol: 2, enableReadyCheck: false, disableClientInfo: true };

/** The words of each RESP array in `text`. */
function parse(text) {
  const arrays = [];
  let at = 0;
  const number = () => {
    const end = text.indexOf("\r\n", at);
    const value = Number(text.slice(at + 1, end));
    at = end + 2;
    return value;
  };
  const word = () => {
    const size = number();
    at += size + 2;
    return text.slice(at - size - 2, at - 2);
  };
  while (at < text.length) arrays.push(Array.from({ length: number() }, word));
  return arrays;
}

/** Emits "held" with a function that ends the step, and its link. */
export class Mock extends EventEmitter {
  /** Such as "set key 1" or "ABANDON", in the order in which they have run. */
  log = [];
  id = randomUUID();

  async start(t, port = 0) {
    this.t = t;
    const server = createServer({ noDelay: true }, (link) => {
      link.unref().on("error", (error) => t.diagnostic(`the mock's link has failed: ${error.message}`));
      link.on("data", (chunk) => {
        for (const [kind, bytes] of parse(chunk.toString())) this.#take(link, kind, bytes);
      });
    });
    await once(server.listen(port, "127.0.0.1"), "listening");
    t.after(() => server.close());
    this.address = `127.0.0.1:${server.address().port}`;
    return this;
  }

  async connect(options = {}) {
    const client = new Quorate([this.address], { ...NO_HANDSHAKE, ...options });
    this.t.after(() => client.disconnect());
    await once(client, "ready");
    return client;
  }

  #take(link, kind, bytes) {
    if (kind === "HELLO") link.write(`+${this.id}\r\n`);
    if (kind === "ABANDON") {
      this.log.push(kind);
      link.write("+END 0 0 0 0\r\n");
    }
    if (kind !== "STEP") return;
    const commands = parse(bytes).map((words) => words.join(" "));
    const finish = () => {
      this.log.push(...commands.filter((command) => !/^quit$/i.test(command)));
      const replies = "+OK\r\n".repeat(commands.length);
      link.write(`+${commands.includes("quit") ? "END" : "DONE"} ${bytes.length} 0 0 ${replies.length}\r\n${replies}`);
    };
    if (bytes.includes("held")) this.emit("held", finish, link);
    else finish();
  }
}
