// `addJob` with real workers of BullMQ 5 and 6.
import assert from "node:assert/strict";
import { on } from "node:events";
import { test } from "node:test";
import { addJob, NotEmittableError, Quorate } from "quorate-ioredis";
import { catchUp, cluster, pool, setup, transaction } from "./common.mjs";

const commit = (work) => transaction("COMMIT", work);

for (const version of [5, 6]) {
  const { Queue, Worker } = await import(`bullmq${version}`);
  const connection = { host: "127.0.0.1", port: setup.port, db: version };
  const it = (name, body) => test(`BullMQ ${version} ${name}`, { timeout: 30_000 }, body);

  function newQueue(t, name, options = {}) {
    const queue = new Queue(name, { connection, ...options });
    t.after(() => queue.close());
    return queue;
  }

  /** The next jobs that a new worker completes. */
  async function completed(queue, count, work = async () => {}) {
    const worker = new Worker(queue.name, work, { connection, prefix: queue.opts.prefix });
    const jobs = [];
    try {
      for await (const [job] of on(worker, "completed", { signal: AbortSignal.timeout(20_000) })) {
        if (jobs.push(job) === count) return jobs;
      }
    } finally {
      await worker.close();
    }
  }

  it("runs what is committed, while the producer can't reach the cluster", async (t) => {
    const url = `redis://127.0.0.1:${setup.deadPort}/${version}`;
    const queue = new Queue("orders", { prefix: "shop", connection: { url, retryStrategy: null } });
    queue.on("error", (error) => assert.match(`${error.code} ${error.message}`, /ECONNREFUSED|closed/));
    await transaction("ROLLBACK", (client) => addJob(client, queue, "ship", "rolled back"));
    const id = await commit(async (client) => {
      const id = await addJob(client, queue, "ship", { order: 17, note: "grüß" });
      await catchUp(t);
      assert.deepEqual(await cluster(t, version).keys("shop:*"), []);
      return id;
    });
    const [job] = await completed(queue, 1);
    assert.deepEqual([job.id, job.name, job.data], [id, "ship", { order: 17, note: "grüß" }]);
  });

  it("adds no job if its transaction ends before the call does", async (t) => {
    const queue = newQueue(t, "hasty");
    const client = await pool.connect();
    t.after(() => client.release(true));
    for (const end of ["ROLLBACK", "COMMIT", "ROLLBACK; BEGIN", "ROLLBACK TO before"]) {
      await client.query("BEGIN; SAVEPOINT before");
      await Promise.all([assert.rejects(addJob(client, queue, "ship", end), /await addJob/), client.query(end)]);
      assert.equal((await client.query("COMMIT")).command, "COMMIT");
    }
    await catchUp(t);
    assert.equal(await queue.count(), 0);
  });

  it("works outside a transaction, also by prepared statements", async (t) => {
    const queue = newQueue(t, "alone");
    const client = await pool.connect();
    t.after(() => client.release(true));
    const preparing = { query: (text, values) => client.query({ text, values, queryMode: "extended" }) };
    for (const sql of [client, preparing]) await addJob(sql, queue, "ship", {});
    await client.query("BEGIN; CREATE TEMPORARY TABLE orders ()");
    await Promise.all([assert.rejects(addJob(preparing, queue, "ship", {}), /await addJob/), client.query("ROLLBACK")]);
    await catchUp(t);
    assert.equal(await queue.count(), 2);
  });

  it("keeps the jobs of a paused queue", async (t) => {
    const queue = newQueue(t, "paused");
    await queue.add("before", {});
    await queue.pause();
    await commit((client) => addJob(client, queue, "during", {}));
    await catchUp(t);
    await queue.resume();
    assert.equal(await queue.getWaitingCount(), 2);
    assert.deepEqual(
      (await completed(queue, 2)).map((job) => job.name),
      ["before", "during"],
    );
  });

  it("follows priorities, delays and the queue's defaults", async (t) => {
    const shared = new Quorate([`127.0.0.1:${setup.port}`], { db: version });
    const queue = newQueue(t, "options", { connection: shared, defaultJobOptions: { attempts: 2 } });
    t.after(() => shared.disconnect());
    const options = { delayed: { delay: 500, priority: 9 }, low: { priority: 5 }, high: { priority: 1 }, plain: {}, last: { lifo: true } };
    await commit(async (client) => {
      for (const name in options) await addJob(client, queue, name, {}, options[name]);
    });
    await catchUp(t);
    const jobs = await completed(queue, 5, async (job) => assert.ok(job.name !== "delayed" || job.attemptsMade === 1));
    assert.deepEqual(
      jobs.map((job) => job.name),
      ["last", "plain", "high", "low", "delayed"],
    );
    assert.ok(jobs[4].processedOn >= jobs[4].timestamp + 500);
  });

  it("drops duplicates", async (t) => {
    const queue = newQueue(t, "unique");
    const ids = await commit(async (client) => [
      await addJob(client, queue, "first", {}, { jobId: "order-17" }),
      await addJob(client, queue, "second", {}, { jobId: "order-17" }),
      await addJob(client, queue, "third", {}, { deduplication: { id: "ada" } }),
      await addJob(client, queue, "fourth", {}, { deduplication: { id: "ada" } }),
    ]);
    await catchUp(t);
    const waiting = Object.fromEntries((await queue.getWaiting()).map((job) => [job.id, job.name]));
    assert.deepEqual(waiting, { "order-17": "first", [ids[2]]: "third" });
  });

  it("calls the `add` of a subclass", async (t) => {
    class Mail extends Queue {
      sender = "shop";
      constructor() {
        super("mail", { connection });
      }
      add(name, data, options) {
        return super.add(name, { ...data, sender: this.sender }, options);
      }
    }
    const queue = new Mail();
    t.after(() => queue.close());
    await transaction("ROLLBACK", (client) => addJob(client, queue, "greet", { to: "bob" }));
    await commit((client) => addJob(client, queue, "greet", { to: "ada" }));
    assert.deepEqual((await completed(queue, 1))[0].data, { to: "ada", sender: "shop" });
  });

  it("refuses what needs a reply", async (t) => {
    const queue = newQueue(t, "refused");
    await assert.rejects(addJob(pool, queue, "ship", {}), /outside your transaction/);
    await commit(async (client) => {
      await assert.rejects(addJob(client, queue, "ship", {}, { repeat: { every: 1000 } }), NotEmittableError);
      await assert.rejects(addJob(client, queue, "ship", {}, { parent: { id: "a", queue: "bull:b" } }), NotEmittableError);
      await assert.rejects(addJob(client, queue, "ship", {}, { jobId: "17" }), /integers/);
      await assert.rejects(addJob(client, "refused", "ship", {}), /needs a Queue/);
    });
    await catchUp(t);
    assert.equal(await queue.count(), 0);
  });
}
