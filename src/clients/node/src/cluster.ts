export function split(address: string): { host: string; port: number } {
  const match = /^(?:\[([^@]+)\]|([^\s:/,@]+)):(\d+)$/.exec(address);
  const port = Number(match?.[3]);
  if (!match || port < 1 || port > 65535) {
    // A URL may hold a password.
    const shown = /[@/?]/.test(address) ? "an entry with @, / or ?" : JSON.stringify(address);
    throw new TypeError(`${shown} is no address of a node: write host:port, or [host]:port for IPv6`);
  }
  return { host: match[1] ?? match[2], port };
}

/** What a client shares with its duplicates. */
export class Cluster {
  readonly given: readonly string[];
  learnt: readonly string[] = [];
  id?: string;
  /** Some address has had a Quorate node, even if it could not serve. */
  hasAnswered = false;
  /** Where new connections begin. */
  preferred: string;

  constructor(nodes: readonly string[]) {
    if (!Array.isArray(nodes) || nodes.length === 0) throw new TypeError("nodes must be a URL, or an array with at least one host:port");
    nodes.forEach(split);
    this.given = [...new Set(nodes)];
    this.preferred = nodes[0];
  }

  known(): string[] {
    return [...new Set([...this.given, ...this.learnt])];
  }

  after(address: string): string {
    const known = this.known();
    return known[(known.indexOf(address) + 1) % known.length];
  }
}
