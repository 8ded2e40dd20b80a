// Shows what `console/data` tells, every few seconds.

const POLL_MS = 2000;
/** Longer than a node takes that waits for others. */
const ANSWER_MS = 8000;
const ROWS_MAX = 30;
/** Groups that are listed until all are asked for, unless more have a problem. */
const GROUPS_SHOWN = 8;
/** Kinds of slow commands, and hot keys. */
const COMMANDS_SHOWN = 5;
/** Younger transactions are only on their way. */
const STUCK_MS = 1000;

/** The last answer, and when it came. */
let known = null;
let knownAt = null;
let showsAllGroups = false;

// ---------------------------------------------------------------------------------------------------------------- parts

/** How much can't be used: the first question in an outage. */
function impactOf(groups) {
  const lost = groups.filter((group) => group.leader === null);
  if (lost.length === 0) return groups.length > 0 ? "All groups have leaders." : "";
  const share = sum(lost.map((group) => group.share));
  if (share === 0) return "";
  return share > 99.9 ? "All keys are unavailable." : `${share.toFixed(1)} % of the keys are unavailable.`;
}

function showState(data) {
  const worst = data.problems.length === 0 ? "good" : data.problems[0].severity;
  setClass(byId("state"), worst);
  // The list has the other problems.
  const headline = data.problems[0]?.what ?? data.headline;
  setText(byId("headline"), headline);
  const list = byId("problems");
  list.hidden = data.problems.length === 0;
  const items = resize(list, data.problems.length, () => {
    const item = document.createElement("li");
    item.append(document.createElement("strong"), document.createElement("span"));
    return item;
  });
  data.problems.forEach((problem, at) => {
    setText(items[at].children[0], at === 0 ? "" : `${problem.what}. `);
    setText(items[at].children[1], problem.look);
  });
  // A node that is cut off answers so to people who haven't logged in.
  const isCutOff = data.groups === null;
  byId("elsewhere").hidden = !isCutOff;
  byId("login").hidden = !isCutOff;
  setText(byId("elsewhere"), isCutOff ? "This node is cut off from the cluster, and shows only its public health checks." : "");
  const impact = worst === "good" ? "" : impactOf(data.groups ?? []);
  byId("impact").hidden = impact === "";
  setText(byId("impact"), impact);
  document.title = `${worst === "good" ? "" : `${headline} – `}${data.cluster} – Quorate`;
  setText(byId("place"), `Cluster ${data.cluster}, seen by node ${data.node}, version ${data.version}`);
  setText(byId("fresh"), `Updated ${clock(data.at)}`);
}

/** A figure of the overview, with a line that explains it. Without a figure, it is hidden. */
function showTile(id, figure, note = "", look = "") {
  const tile = byId(id);
  tile.hidden = figure === null;
  if (figure === null) return;
  const [value, explained] = tile.querySelectorAll("dd");
  setText(value, figure);
  setClass(value, look);
  setText(explained, note);
}

function showSurvival(survives) {
  if (survives === undefined) showTile("survives", null);
  else if (survives === null) showTile("survives", "unknown", "this node can't tell now", "warn");
  else if (survives <= 0) showTile("survives", "no failure", "no node can be spared", "bad");
  else showTile("survives", `${survives} ${survives === 1 ? "failure" : "failures"}`, "of nodes, right now", "good");
}

/** Each zone comes with the reason why the cluster needs it, or with null. */
function showZones(zones) {
  const needed = zones.filter(([, why]) => why !== null).map(([zone]) => zone);
  if (zones.length < 2) showTile("zones", null);
  else if (needed.length === 0) showTile("zones", "any zone", "right now", "good");
  else showTile("zones", `${zones.length - needed.length} of ${zones.length} zones`, `not ${needed.join(", ")}`, "warn");
}

/** The replicas of a group on nodes that are down or unreachable. */
const missingReplicas = (data, group) => group.replicas.filter((id) => data.nodes?.some((node) => node.id === id && node.state !== "up"));

function showOverview(data) {
  byId("overview").hidden = data.groups === null;
  if (data.groups === null) return;
  showSurvival(data.status?.survives);
  showZones(Object.entries(data.status?.verdict?.zones ?? {}));
  const standby = data.status?.standby;
  showTile("standby", standby ? `${standby.lag_s === null ? "unknown" : span(standby.lag_s * 1000)} behind` : null, standby?.source);
  const [nodes, groups] = [data.nodes ?? [], data.groups];
  const up = nodes.filter((node) => node.state === "up");
  const down = nodes.length - up.length;
  showTile("live", data.nodes && `${up.length} of ${nodes.length}`, down > 0 ? `${down} not reachable` : "all answer", down > 0 ? "bad" : "");
  const led = groups.filter((group) => group.leader !== null).length;
  const short = groups.filter((group) => missingReplicas(data, group).length > 0).length;
  const look = led < groups.length ? "bad" : short > 0 ? "warn" : "";
  showTile("available", `${led} of ${groups.length}`, data.nodes ? `${short} under-replicated` : "", look);
  const shards = groups.filter((group) => group.share !== null);
  const counted = shards.filter((shard) => shard.keys !== null);
  const [keys, share] = [sum(counted.map((shard) => shard.keys)), sum(counted.map((shard) => shard.share))];
  const figure = counted.length === shards.length ? count(keys) : `about ${compact((keys * 100) / share)}`;
  showTile("keys", share > 0 ? figure : null, `in ${shards.length} ${shards.length === 1 ? "shard" : "shards"}`);
  const fullest = up.reduce((most, node) => (node.memory.used > (most?.memory.used ?? -1) ? node : most), null);
  const limit = fullest?.memory.limit > 0 ? `of ${bytes(fullest.memory.limit)} ` : "";
  showTile("used", fullest && bytes(fullest.memory.used), `${limit}on the fullest node`);
  const own = data.status?.memory;
  const evicts = own && own.policy !== "noeviction";
  showTile("protected", evicts ? bytes(own.protected) : null, `and ${bytes(own?.evictable)} evictable, on this node`);
  const age = data.status?.backup_age_s ?? null;
  showTile("backup", age === null ? "none" : `${span(age * 1000)} ago`, age === null ? "is recorded" : "the newest complete one");
}

function consoleOf(node) {
  // Without a name, a node says only that it listens everywhere.
  const isUsable = node.admin && !/^(0\.0\.0\.0|\[::\]):/.test(node.admin);
  return isUsable ? `${location.protocol}//${node.admin}/console` : null;
}

function stateOf(node) {
  if (node.state === "away") return { text: `down for ${span(node.away_ms)}`, look: "bad" };
  if (node.state === "silent") return { text: "unreachable from this node", look: "bad" };
  const faults = [...(node.labels ?? []), ...(node.leaves ? ["leaving"] : [])];
  if (faults.length === 0) return { text: "up", look: "good" };
  return { text: faults.join(", "), look: node.severity === "outage" || node.severity === "danger" ? "bad" : "warn" };
}

function nodeRow(data, node) {
  const href = node.id === data.node ? null : consoleOf(node);
  // Without a quorum, a node may still take itself for a leader.
  const leads = data.groups === null ? node.leads : data.groups.filter((group) => group.leader === node.id).length;
  return [
    { text: `node ${node.id}${node.zone ? ` in ${node.zone}` : ""}`, href, look: `swatch ${colour(node.id)}` },
    stateOf(node),
    node.why_keep ? { text: `no: ${node.why_keep}`, look: "warn" } : node.why_keep === null ? "yes" : "–",
    number(count(newest(node.id)?.commands)),
    number(micros(newest(node.id)?.p99_us)),
    number(count(leads)),
    number(count(node.replicas)),
    number(bytes(node.memory?.used)),
    number(bytes(node.disk?.free)),
    number(span(node.uptime_ms)),
    node.version ?? "–",
    node.client,
  ];
}

function showRing(groups) {
  const shards = groups.filter((group) => group.share !== null);
  const led = new Map();
  let from = 0;
  const parts = resize(byId("ring"), shards.length, () => document.createElementNS(SVG, "rect"));
  shards.forEach((shard, at) => {
    const width = shard.share * 10;
    setClass(parts[at], colour(shard.leader));
    for (const [name, value] of Object.entries({ x: from, y: 0, height: 20, width: Math.max(width - 1, width / 2) })) {
      parts[at].setAttribute(name, value);
    }
    from += width;
    led.set(shard.leader, (led.get(shard.leader) ?? 0) + shard.share);
  });
  const leaders = [...led].sort(([one], [other]) => (one ?? -1) - (other ?? -1));
  const items = resize(byId("shares"), leaders.length, () => document.createElement("li"));
  leaders.forEach(([leader, share], at) => {
    setClass(items[at], colour(leader));
    setText(items[at], `${leader === null ? "no leader for" : `node ${leader} leads`} ${Math.round(share)} %`);
  });
}

function groupRow(data, group) {
  const missing = missingReplicas(data, group);
  const replicas = group.replicas.map((id) => (missing.includes(id) ? `${id} (missing)` : id)).join(", ");
  return [
    group.group,
    group.leader === null ? { text: "none", look: "bad" } : `node ${group.leader}`,
    { text: replicas, look: missing.length > 0 ? "warn" : "" },
    number(group.share === null ? "–" : `${group.share.toFixed(1)} %`),
    number(count(group.keys)),
  ];
}

function showGroups(data) {
  if (data.groups === null) {
    fill("groups", null);
    return;
  }
  showRing(data.groups);
  const trouble = (group) => (group.leader === null ? 2 : Math.min(1, missingReplicas(data, group).length));
  const sorted = [...data.groups].sort((one, other) => trouble(other) - trouble(one) || (one.share === null) - (other.share === null));
  const few = Math.min(ROWS_MAX, Math.max(GROUPS_SHOWN, sorted.filter(trouble).length));
  const shown = showsAllGroups ? sorted : sorted.slice(0, few);
  fill("groups", shown.map((group) => groupRow(data, group)), "No groups are known yet.");
  const button = byId("more-groups");
  button.hidden = sorted.length <= few;
  button.setAttribute("aria-expanded", String(showsAllGroups));
  setText(button, showsAllGroups ? "Show fewer groups" : `Show all ${sorted.length} groups`);
}

/** The rows of `TXN LIST` that need a look. */
function stuck(data) {
  // The headline names these groups already.
  const lost = new Set((data.groups ?? []).filter((group) => group.leader === null).map((group) => group.group));
  const age = (row) => row["age-ms"] ?? 0;
  const old = data.transactions.filter((row) => row.id && age(row) >= STUCK_MS).sort((one, other) => age(other) - age(one));
  const silent = data.transactions.filter((row) => row.error && !lost.has(row.group));
  return [...old, ...silent, ...data.transactions.filter((row) => row["left-out"] && old.length > 0)];
}

function transactionRow(row) {
  if (row.error) return [row.group, { text: "no answer", look: "bad" }, number("–"), words(row.error)];
  if (row["left-out"]) return [row.group, `${row["left-out"]} more`, number("–"), words("–")];
  return [row.id, row.state, number(span(row["age-ms"])), words((row["waits-for"] ?? []).join(", ") || "–")];
}

function planRow(row) {
  const from = row.from === null ? "" : `from node ${row.from} `;
  const to = row.to === null ? "" : `to node ${row.to}`;
  const progress = row.progress || "–";
  return [row.group ?? "–", `${from}${to}`.trim() || "–", row.why, number(span(row.age_ms)), words(progress), words(row.waits_for ?? "–")];
}

/** A row for each command's name, with its slowest call. Those that took the most time in all come first. */
function slowRows(slow) {
  const kinds = new Map();
  for (const entry of slow) {
    const name = entry.command[0].toUpperCase();
    kinds.set(name, [...(kinds.get(name) ?? []), entry]);
  }
  const time = (entries) => sum(entries.map((entry) => entry.took_us));
  const worst = [...kinds].sort(([, one], [, other]) => time(other) - time(one)).slice(0, COMMANDS_SHOWN);
  return worst.map(([name, entries]) => {
    const slowest = entries.reduce((most, entry) => (entry.took_us > most.took_us ? entry : most));
    const call = [clipped(slowest.command.slice(1).join(" "), "code"), clipped(slowest.where ?? "–"), clipped(slowest.name || slowest.client)];
    return [name, number(count(entries.length)), clock(entries[0].at_ms), number(micros(slowest.took_us)), ...call];
  });
}

function show(data) {
  document.body.classList.remove("stale");
  learnSteps(data);
  showState(data);
  showOverview(data);
  fill("transactions", data.transactions && stuck(data).slice(0, ROWS_MAX).map(transactionRow));
  fill("plan", data.plan && data.plan.slice(0, ROWS_MAX).map(planRow));
  fill("nodes", data.nodes && data.nodes.map((node) => nodeRow(data, node)), "This node knows no others yet.");
  showCharts(data);
  showGroups(data);
  const hotRow = (key) => [clipped(key.key, "code"), number(`${key.share} %`), number(`${key.writes} %`), number(`${key.conflicts}`)];
  const hot = data.hot?.slice(0, COMMANDS_SHOWN).map(hotRow);
  fill("hot", hot ?? null, "None.");
  fill("slow", data.slow && slowRows(data.slow), "None took longer than slowlog-log-slower-than.");
  document.querySelectorAll(".here").forEach((here) => setText(here, `of node ${data.node}'s clients`));
}

// --------------------------------------------------------------------------------------------------------------- asking

/** Says why there is nothing newer, and where else to look. */
function fail(headline, why) {
  document.body.classList.add("stale");
  setClass(byId("state"), "outage");
  setText(byId("headline"), headline);
  document.title = `${headline} – Quorate`;
  byId("problems").hidden = true;
  byId("impact").hidden = true;
  byId("login").hidden = true;
  const elsewhere = byId("elsewhere");
  elsewhere.hidden = false;
  const old = knownAt === null ? "" : ` The data below is from ${clock(knownAt)}.`;
  const others = (known?.nodes ?? []).filter((node) => node.id !== known.node && consoleOf(node) !== null);
  const text = `${why}${old}${others.length > 0 ? " Other consoles: " : ""}`;
  // The links may have the focus.
  if (elsewhere.firstChild?.data === text) return;
  elsewhere.replaceChildren(text);
  others.forEach((node, at) => {
    const link = document.createElement("a");
    link.href = consoleOf(node);
    link.textContent = `node ${node.id}`;
    elsewhere.append(at > 0 ? ", " : "", link, node.state === "away" ? " (was down)" : "");
  });
}

/** The header for a user and a password in the page's address. A browser sends them only when asked, and a node that is cut off doesn't ask. */
function credentials() {
  const { username, password } = new URL(document.URL);
  const decoded = `${username}:${password}`.replace(/%([0-9a-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));
  return username || password ? { Authorization: `Basic ${btoa(decoded)}` } : {};
}

async function ask() {
  // A relative address would inherit the page's password, and `fetch` refuses addresses that have one.
  const address = new URL(`console/data${stepsQuery(knownAt)}`, location.origin + location.pathname);
  let answer;
  try {
    answer = await fetch(address, { cache: "no-store", headers: credentials(), signal: AbortSignal.timeout(ANSWER_MS) });
    if (answer.ok) {
      known = await answer.json();
      knownAt = Date.now();
    }
  } catch {
    fail("This node doesn't answer", "Check that its process is running, and read the end of its log.");
    return;
  }
  if (answer.ok) {
    show(known);
  } else if (answer.status === 503) {
    fail("This node doesn't serve clients yet", `${(await answer.text()).trim()}.`);
  } else {
    fail("This node refuses the request", `${(await answer.text()).trim()}. Reload the page to log in.`);
  }
}

async function askForEver() {
  // A page that nobody looks at costs the cluster nothing.
  if (!document.hidden) {
    await ask().catch((error) => fail("This page has failed", String(error)));
  }
  setTimeout(askForEver, POLL_MS);
}

byId("more-groups").addEventListener("click", () => {
  showsAllGroups = !showsAllGroups;
  if (known) showGroups(known);
});
byId("period").addEventListener("change", () => known && showCharts(known));
addEventListener("resize", () => known && showCharts(known));

askForEver();
