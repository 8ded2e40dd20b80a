export function split(address: string): { host: string; port: number } {
  const match = /^(?:\[(.+)\]|([^\s:/,]+)):(\d+)$/.exec(address);
  const port = Number(match?.[3]);
  if (!match || port < 1 || port > 65535) {
    throw new TypeError(`${JSON.stringify(address)} is no address of a node: write host:port, or [host]:port for IPv6`);
  }
  return { host: match[1] ?? match[2], port };
}

/** What a client shares with its duplicates. */
export class Cluster {
  readonly given: readonly string[];
  learnt: readonly string[] = [];
  id?: string;
  workedLast: string;

  constructor(nodes: readonly string[]) {
    if (!Array.isArray(nodes) || nodes.length === 0) throw new TypeError("nodes must be an array with at least one host:port");
    nodes.forEach(split);
    this.given = [...new Set(nodes)];
    this.workedLast = nodes[0];
  }

  after(address: string): string {
    const known = [...new Set([...this.given, ...this.learnt])];
    return known[(known.indexOf(address) + 1) % known.length];
  }
}
