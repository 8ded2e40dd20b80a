// The parts of queue_life.py that use BullMQ: node queue_life.mjs PART PORT FOLDER…, started in a folder with bullmq. FOLDER/plan.json has all
// jobs. Each part may be interrupted by the death of a node.
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';

import { again, pause, quiet } from './retry.mjs';

const require = createRequire(join(process.cwd(), 'package.json'));
const { FlowProducer, Queue, Worker } = require('bullmq');

const BULK = 100;
const PAGE = 100;
const STATES = ['completed', 'failed', 'active', 'waiting', 'delayed', 'prioritized', 'waiting-children'];
const TIMEOUT_MS = 60_000;

const [part, port, folder, ...more] = process.argv.slice(2);
const plan = JSON.parse(readFileSync(join(folder, 'plan.json')));
const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null, retryStrategy: () => 100 };
const queues = {};
const queue = name => (queues[name] ??= quiet(new Queue(name, { connection })));

async function schedule() {
  for (const { id, every, limit } of plan.schedulers) {
    await again(() => queue('work').upsertJobScheduler(id, { every, limit }, { name: 'repeated', data: { kind: 'repeated', ms: 5 } }));
  }
}

async function inBulks(jobs, add) {
  for (let at = 0; at < jobs.length; at += BULK) await again(() => add(jobs.slice(at, at + BULK)));
}

// All jobs have ids of their own, so one that is added again is there once.
async function add() {
  await again(() => queue('ranked').pause());
  for (const name of ['work', 'ranked', 'drained']) await inBulks(plan.jobs[name], jobs => queue(name).addBulk(jobs));
  await again(() => queue('ranked').resume());
  const flows = quiet(new FlowProducer({ connection }));
  for (const flow of plan.flows) await again(() => flows.add(flow));
}

async function drain() {
  await again(() => queue('drained').drain(true));
  const left = await again(() => queue('drained').getJobCounts(...STATES));
  if (Object.values(left).some(count => count > 0)) throw new Error(`drain has left ${JSON.stringify(left)}`);
}

// Waits until all jobs are completed or failed, or nothing happens any more. Then writes what the queues say about each job.
async function settle() {
  let [before, since] = ['', performance.now()];
  for (;;) {
    const counts = {};
    for (const name of Object.keys(plan.totals)) counts[name] = await again(() => queue(name).getJobCounts(...STATES));
    if (Object.entries(plan.totals).every(([name, total]) => counts[name].completed + counts[name].failed >= total)) break;
    if (JSON.stringify(counts) !== before) [before, since] = [JSON.stringify(counts), performance.now()];
    if (performance.now() - since > TIMEOUT_MS) break;
    await pause(500);
  }
  const found = [];
  for (const name of Object.keys(plan.totals)) {
    for (const state of STATES) {
      for (let at = 0; ; at += PAGE) {
        const jobs = await again(() => queue(name).getJobs([state], at, at + PAGE - 1));
        for (const { id, data, stalledCounter, returnvalue, failedReason } of jobs.filter(Boolean)) {
          found.push({ queue: name, id, kind: data.kind, state, stalled: stalledCounter, value: returnvalue, reason: failedReason });
        }
        if (jobs.length < PAGE) break;
      }
    }
  }
  writeFileSync(join(folder, 'found.json'), JSON.stringify(found));
}

async function obliterate() {
  for (const name of ['work', 'ranked', 'drained']) await again(() => queue(name).obliterate({ force: true }));
}

// Works until SIGTERM. Writes each step of each job to a file at once, so that it is known after `kill -9`, too.
async function work() {
  const [ledger, ...names] = more;
  const note = (what, job, fields) => {
    appendFileSync(ledger, `${JSON.stringify({ what, queue: job.queueName, id: job.id, attempt: job.attemptsMade, at: Date.now(), ...fields })}\n`);
  };
  const run = async job => {
    const { n, ms, fails } = job.data;
    note('begin', job, { due: job.timestamp + (job.opts.delay ?? 0) });
    await pause(ms);
    if (job.attemptsMade < (fails ?? 0)) {
      note('throw', job);
      throw new Error('planned');
    }
    const children = job.data.kind === 'parent' ? Object.values(await job.getChildrenValues()) : [];
    note('end', job);
    return children.reduce((sum, value) => sum + value, n ?? 0);
  };
  const options = { connection, lockDuration: 5000, stalledInterval: 2000, maxStalledCount: 1000, runRetryDelay: 500 };
  const workers = names.map(name => quiet(new Worker(name, run, { ...options, concurrency: name === 'ranked' ? 1 : 10 })));
  for (const worker of workers) {
    // BullMQ also counts an attempt as failed if the store refused its result.
    worker.on('failed', (job, error) => job && error.message !== 'planned' && note('refused', job, { reason: error.message }));
  }
  await new Promise(done => process.once('SIGTERM', done));
  await Promise.all(workers.map(worker => worker.close()));
}

await { schedule, add, drain, settle, obliterate, work }[part]();
process.exit(0);
