// The part of cluster_port.py by ioredis. It starts this in a folder with ioredis, gives it the ports for cluster mode of all nodes, and
// kills nodes until it closes the input. Each line of output is JSON that says what has been done so far.
import { createRequire } from 'node:module';
import { join } from 'node:path';

const require = createRequire(join(process.cwd(), 'package.json'));
const Redis = require('ioredis');

const nodes = process.argv.slice(2).map(port => ({ host: '127.0.0.1', port: Number(port) }));
// Nodes redirect nobody, so the client has to ask by itself who leads now.
const cluster = new Redis.Cluster(nodes, { slotsRefreshInterval: 1000 });
const told = { done: 0, longest: 0, errors: {} };
let over = false;

// Those that clients of Redis get during a failover, too.
function isOfFailover(error) {
  if (error.name === 'ReplyError') return ['TRYAGAIN', 'CLUSTERDOWN', 'LOADING'].includes(error.message.split(' ')[0]);
  const lost = /^Connection is closed|^Command aborted|^Cluster is|^Too many Cluster redirections|^Failed to refresh slots/;
  return lost.test(error.message) || ['ECONNREFUSED', 'ECONNRESET', 'EPIPE'].includes(error.code);
}

cluster.on('error', () => {}); // Requests tell of it, too.
process.stdin.on('end', () => (over = true)).resume();
const show = () => console.log(JSON.stringify(told));
const shows = setInterval(show, 50);
let last = performance.now();
for (let n = 0; !over; n++) {
  try {
    await cluster.set(`ioredis:${n}`, n);
    const found = await cluster.get(`ioredis:${n}`);
    if (found !== String(n)) throw new Error(`ioredis:${n} is ${found}`);
  } catch (error) {
    if (!isOfFailover(error)) throw error;
    told.errors[error.message] = (told.errors[error.message] ?? 0) + 1;
    continue;
  }
  const now = performance.now();
  told.longest = Math.max(told.longest, (now - last) / 1000);
  last = now;
  told.done++;
}
clearInterval(shows);
show();
cluster.disconnect();
// A refresh of the slots that is under way may still open a connection, which would keep the process alive.
process.stdout.write('', () => process.exit(0));
