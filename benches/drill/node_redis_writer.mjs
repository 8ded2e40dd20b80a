// The part of drill.py by node-redis. It answers like the drivers of tests/clients, but each command is an RPUSH.
import { createInterface } from 'node:readline';
import { createClient, createSentinel } from 'redis';

const { nodes, db, sentinel } = JSON.parse(process.argv[2]);
const sentinelRootNodes = nodes.map(node => node.split(':')).map(([host, port]) => ({ host, port: Number(port) }));
const client = sentinel
  ? createSentinel({ name: 'mymaster', sentinelRootNodes, nodeClientOptions: { database: db } })
  : createClient({ url: `redis://${nodes[0]}/${db}` });
// Without a listener, a broken connection ends the process. The calls that fail are counted.
await client.on('error', () => {}).connect();

const batch = commands => commands.reduce((multi, [, key, value]) => multi.rPush(key, value), client.multi());
const ops = {
  call: ({ args: [, key, value] }) => client.rPush(key, value),
  pipeline: ({ commands }) => batch(commands).execAsPipeline(),
  multi: ({ commands }) => batch(commands).exec(),
  script: ({ source, keys, args }) => client.eval(source, { keys, arguments: args }),
};
for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  const answer = await ops[request.op](request).then(
    ok => ({ ok }),
    error => ({ error: `${error.constructor.name}: ${error.message}` }),
  );
  console.log(JSON.stringify(answer));
}
process.exit();
