// Reads a URL as ioredis does, but with several nodes. No error quotes any part of it: in a malformed URL, each may be the password.
import { split } from "./cluster";

const PARTS = /^(rediss?):\/\/(?:([^/?#]*)@)?([^/?#@]*)(?:\/(\d*))?(?:\?([^#@]*))?$/i;
const DEFAULT_PORT = 6379;
const NUMBERS = new Set(["db", "family", "deadline", "commandTimeout", "disconnectTimeout"]);

function malformed(problem: string): TypeError {
  return new TypeError(
    `the URL ${problem}: write redis://user:password@host:port,host:port/db, with IPv6 hosts in brackets and the password percent-encoded`,
  );
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    throw malformed("has a wrong percent escape");
  }
}

function addressOf(host: string, index: number): string {
  const address = /:\d+$/.test(host) ? host : `${host}:${DEFAULT_PORT}`;
  try {
    split(address);
  } catch {
    throw malformed(`has no valid address for node ${index + 1}`);
  }
  return address;
}

export function parseUrl(url: string): { nodes: string[]; options: Record<string, unknown> } {
  const parts = PARTS.exec(url);
  if (!parts) throw malformed("is malformed");
  const [, scheme, login = "", hosts, db, query] = parts;
  const nodes = hosts.split(",");
  const options: Record<string, unknown> = {};
  for (const [name, value] of new URLSearchParams(query)) {
    if (name === "node") nodes.push(value);
    else if (!NUMBERS.has(name)) options[name] = value;
    else if (/^\d+$/.test(value)) options[name] = Number(value);
    else throw malformed(`has no whole number for ${name}`);
  }
  const [user, ...password] = login.split(":");
  if (user) options.username = decode(user);
  if (password.length > 0) options.password = decode(password.join(":"));
  if (db) options.db = Number(db);
  if (scheme.toLowerCase() === "rediss") options.tls = {};
  return { nodes: nodes.map(addressOf), options };
}
