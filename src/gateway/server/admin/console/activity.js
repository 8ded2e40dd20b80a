// The events, the busiest clients, the largest keys and memory by prefix. Each has its own route and pace.

const EVENTS_POLL_MS = 3000;
const CLIENTS_POLL_MS = 3000;
/** Keys are counted by a walk over all of them. */
const KEYS_POLL_MS = 30000;
/** The pause while keys are being counted, the node doesn't serve, or the page is hidden. */
const AGAIN_MS = 2000;
const ACTIVITY_ROWS = 10;
const EVENT_LOOKS = { warning: "warn", resolved: "good" };

/** The line below a section's title: what the figures mean, and which nodes or shards they lack. */
function explain(id, about, missing) {
  const names = missing.slice(0, ACTIVITY_ROWS).map((one) => `${one.shard ?? `node ${one.node}`} (${one.why})`);
  const more = missing.length > names.length ? ` and ${missing.length - names.length} more` : "";
  setText(byId(id).querySelector("h2 .note"), about);
  setText(byId(id).querySelector(".lacks"), names.length > 0 ? `Without ${names.join(", ")}${more}.` : "");
}

function showEvents(data) {
  const row = (event) => [
    new Date(event.at_ms).toLocaleString(),
    { text: event.kind, look: EVENT_LOOKS[event.kind] ?? "" },
    words(event.text),
    clipped(event.seen_by.join(", ")),
  ];
  fill("events", data && data.events.map(row), "None.");
  if (data) explain("events", "of the cluster, the newest first", data.missing);
}

function showClients(data) {
  const row = (client) => [
    client.host,
    clipped(client.name || "–", "code"),
    clipped(client.user, "code"),
    number(count(client.commands_per_s)),
    number(`${bytes(client.bytes_in_per_s)}/s`),
    number(`${bytes(client.bytes_out_per_s)}/s`),
    number(count(client.connections)),
    clipped(client.nodes.join(", ")),
    client.last_command,
  ];
  fill("busiest", data && data.clients.slice(0, ACTIVITY_ROWS).map(row), "No client was active.");
  if (data) explain("busiest", "of the cluster, measured over a second", data.missing);
}

function showKeys(data) {
  const keyRow = (key) => [
    clipped(`${key.key}${key.truncated ? "…" : ""}`, "code"),
    number(`${key.db}`),
    key.type,
    number(count(key.elements)),
    number(bytes(key.bytes)),
  ];
  const prefixRow = (prefix) => {
    const figure = (text) => number(prefix.exact ? text : `≥ ${text}`);
    const share = `${Math.floor((100 * prefix.bytes) / data.bytes)} %`;
    const name = prefix.prefix === "" ? "(no prefix)" : clipped(prefix.prefix, "code");
    return [name, number(`${prefix.db}`), figure(count(prefix.keys)), figure(bytes(prefix.bytes)), figure(share)];
  };
  const nothing = data?.missing.length > 0 ? "None so far." : "There are no keys.";
  fill("largest", data && data.largest.slice(0, ACTIVITY_ROWS).map(keyRow), nothing);
  fill("prefixes", data && data.prefixes.slice(0, ACTIVITY_ROWS).map(prefixRow), nothing);
  if (!data) return;
  const whose = data.restricted ? " that you may read" : "";
  explain("largest", `of ${count(data.keys)}${whose}, counted at ${clock(Date.now() - data.age_ms)}`, data.missing);
  explain("prefixes", `of an estimated ${bytes(data.bytes)} for one replica`, data.missing);
}

/** Keeps one part up to date. `showPart` gets null if the node refuses to tell. */
async function follow(route, everyMs, showPart) {
  let waitMs = AGAIN_MS;
  try {
    if (document.hidden) return;
    const address = new URL(`console/${route}`, location.origin + location.pathname);
    const asked = fetch(address, { cache: "no-store", headers: credentials(), signal: AbortSignal.timeout(ANSWER_MS) });
    // The verdict says that the node doesn't answer, and marks the last data as stale.
    const answer = await asked.catch(() => null);
    if (answer === null) return;
    const data = answer.ok ? await answer.json() : null;
    showPart(data);
    const isPending = answer.status === 503 || data?.missing.some((one) => one.why === "still counting");
    if (!isPending) waitMs = everyMs;
  } finally {
    setTimeout(() => follow(route, everyMs, showPart), waitMs);
  }
}

addEventListener("DOMContentLoaded", () => {
  follow("events", EVENTS_POLL_MS, showEvents);
  follow("clients", CLIENTS_POLL_MS, showClients);
  follow("keys", KEYS_POLL_MS, showKeys);
});
