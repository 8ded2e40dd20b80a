// The part of drill.py by BullMQ.
import { createInterface } from 'node:readline';
import { Queue, Worker } from 'bullmq';
import { Redis } from 'ioredis';
import { Quorate } from 'quorate-ioredis';

const { nodes, db, sentinel } = JSON.parse(process.env.DRILL);
const report = error => console.log(`error ${error.message.replaceAll('\n', ' ')}`);

const sentinels = nodes.map(node => node.split(':')).map(([host, port]) => ({ host, port: Number(port) }));
const options = { db, maxRetriesPerRequest: null };
const connection = sentinel ? new Redis({ ...options, name: 'mymaster', sentinels }) : new Quorate(nodes, options);

const queue = new Queue('drill', { connection }).on('error', report);
new Worker('drill', async ({ data }) => console.log(`ran ${data.job}`), { connection, concurrency: 10 }).on('error', report);
for await (const job of createInterface({ input: process.stdin })) {
  await queue.add('note', { job }, { removeOnComplete: true }).then(() => console.log(`sent ${job}`), report);
}
