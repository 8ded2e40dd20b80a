// What the *.test.mjs files share. node.py passes the addresses.
import assert from "node:assert/strict";
import { after } from "node:test";
import { Redis } from "ioredis";
import pg from "pg";

export const setup = JSON.parse(process.argv[2]);
export const pool = new pg.Pool({ connectionString: setup.url });
after(() => pool.end());

export function cluster(t, db = 0) {
  const client = new Redis({ host: "127.0.0.1", port: setup.port, db });
  t.after(() => client.disconnect());
  return client;
}

/** Returns when all earlier commits are applied. */
export async function catchUp(t) {
  const { rows } = await pool.query("SELECT quorate.receipt()");
  assert.deepEqual(await cluster(t).blpop(rows[0].receipt, 30), [rows[0].receipt, "applied"]);
}

/** Calls `work` with a client between BEGIN and `end`. */
export async function transaction(end, work) {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    const result = await work(client);
    await client.query(end);
    return result;
  } finally {
    client.release(true);
  }
}
