"use strict";

// Shows what `console/data` tells, every few seconds. Names of keys, clients and commands come from strangers: they only ever become text
// nodes, never markup.

const POLL_MS = 2000;
/** Longer than a node takes that waits for others. */
const ANSWER_MS = 8000;
const HOUR_MS = 3600 * 1000;
/** Least width of the charts, for nodes that have just started. */
const CHART_MS = 5 * 60 * 1000;
/** What one point of the charts stands for. */
const STEP_MS = 5000;
const ROWS_MAX = 30;
const COLOURS = 6;
const SVG = "http://www.w3.org/2000/svg";

/** The last answer, and when it came. */
let known = null;
let knownAt = null;
let showsAllGroups = false;

const byId = (id) => document.getElementById(id);
const numbers = new Intl.NumberFormat("en");
const count = (n) => (n === null || n === undefined ? "–" : numbers.format(n));
const clock = (ms) => new Date(ms).toLocaleTimeString();

/** A number in the largest unit that leaves at least 1. */
function inUnits(n, units, none = "–") {
  if (n === null || n === undefined) return none;
  const [size, name] = units.find(([unit]) => n >= unit) ?? units[units.length - 1];
  const value = n / size;
  return `${value < 10 && !Number.isInteger(value) ? value.toFixed(1) : numbers.format(Math.round(value))} ${name}`;
}

const bytes = (n) => inUnits(n, [[2 ** 40, "TiB"], [2 ** 30, "GiB"], [2 ** 20, "MiB"], [2 ** 10, "KiB"], [1, "B"]]);
const micros = (n) => inUnits(n, [[1e6, "s"], [1e3, "ms"], [1, "µs"]]);
const span = (ms) => inUnits(ms, [[864e5, "d"], [36e5, "h"], [6e4, "min"], [1e3, "s"], [1, "ms"]]);

/** Changes nothing that is right already, so that screen readers, selections and the focus are left in peace. */
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function setClass(element, name) {
  if (element.getAttribute("class") !== name) element.setAttribute("class", name);
}

/** Gives `parent` this number of children. `create` makes one. */
function resize(parent, length, create) {
  while (parent.children.length > length) parent.lastElementChild.remove();
  while (parent.children.length < length) parent.append(create());
  return [...parent.children];
}

/** A cell is a text, or a text with a class and perhaps the address of a link. */
function fillCell(cell, content) {
  const { text, look = "", href = null } = typeof content === "object" ? content : { text: content };
  setClass(cell, look);
  let link = cell.querySelector("a");
  if (href === null) {
    if (link) link.remove();
    setText(cell, text);
    return;
  }
  if (!link) {
    cell.textContent = "";
    link = document.createElement("a");
    cell.append(link);
  }
  if (link.getAttribute("href") !== href) link.setAttribute("href", href);
  setText(link, text);
}

/** Fills the table of a section, or says `nothing`. Hides the section if the user may not see it. */
function fill(id, rows, nothing) {
  const section = byId(id);
  section.hidden = rows === null;
  if (rows === null) return;
  const none = section.querySelector(".nothing");
  none.hidden = rows.length > 0;
  setText(none, nothing);
  section.querySelector(".scroll").hidden = rows.length === 0;
  const lines = resize(section.querySelector("tbody"), rows.length, () => document.createElement("tr"));
  rows.forEach((row, at) => {
    const cells = resize(lines[at], row.length, () => {
      const isFirst = lines[at].children.length === 0;
      const cell = document.createElement(isFirst ? "th" : "td");
      if (isFirst) cell.scope = "row";
      return cell;
    });
    row.forEach((content, column) => fillCell(cells[column], content));
  });
}

const number = (text) => ({ text, look: "number" });
const words = (text) => ({ text, look: "words" });
const code = (text) => ({ text, look: "code" });

// ---------------------------------------------------------------------------------------------------------------- parts

/** How much can't be used: the first question in an outage. */
function impactOf(groups) {
  const lost = groups.filter((group) => group.leader === null);
  if (lost.length === 0) return groups.length > 0 ? "All groups have leaders." : "";
  const share = lost.reduce((sum, group) => sum + (group.share ?? 0), 0);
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
  const less = "This node is cut off from the cluster, and shows only its public health checks. To see more, open /status and log in there.";
  setText(byId("elsewhere"), isCutOff ? less : "");
  const impact = worst === "good" ? "" : impactOf(data.groups ?? []);
  byId("impact").hidden = impact === "";
  setText(byId("impact"), impact);
  document.title = `${worst === "good" ? "" : `${headline} – `}${data.cluster} – Quorate`;
  setText(byId("place"), `Quorate ${data.version}, cluster ${data.cluster}, seen by node ${data.node}`);
  setText(byId("fresh"), `Updated ${clock(data.at)}`);
}

function consoleOf(node) {
  // Without a name, a node says only that it listens everywhere.
  const isUsable = node.admin && !/^(0\.0\.0\.0|\[::\]):/.test(node.admin);
  return isUsable ? `${location.protocol}//${node.admin}/console` : null;
}

function stateOf(data, node) {
  if (node.state === "away") return { text: `down for ${span(node.away_ms)}`, look: "bad" };
  if (node.state === "silent") return { text: "unreachable from this node", look: "bad" };
  const faults = [];
  if (node.disk?.refuses) faults.push("disk full");
  if (node.memory?.full && !data.evicts) faults.push("memory full");
  if (node.refilling) faults.push("refilling from peers");
  if (node.clock_off_s !== null && node.clock_off_s !== undefined) faults.push(`clock off by ${node.clock_off_s} s`);
  if (node.certificate_expires_s !== null && node.certificate_expires_s <= 0) faults.push("certificate expired");
  if (node.leaves) faults.push("leaving");
  return faults.length > 0 ? { text: faults.join(", "), look: "warn" } : { text: "up", look: "good" };
}

function nodeRow(data, node) {
  const href = node.id === data.node ? null : consoleOf(node);
  // Without a quorum, a node may still take itself for a leader.
  const leads = data.groups === null ? node.leads : data.groups.filter((group) => group.leader === node.id).length;
  return [
    { text: `node ${node.id}${node.zone ? ` in ${node.zone}` : ""}`, href },
    stateOf(data, node),
    number(count(leads)),
    number(count(node.replicas)),
    number(bytes(node.memory?.used)),
    number(bytes(node.disk?.free)),
    number(span(node.uptime_ms)),
    node.client,
  ];
}

function line(points, data, width, most, value, look) {
  const x = (point) => (600 * (1 - (data.at - point.at) / width)).toFixed(1);
  const y = (point) => (98 - (95 * value(point)) / Math.max(most, 1)).toFixed(1);
  const drawn = document.createElementNS(SVG, "polyline");
  drawn.setAttribute("class", look);
  drawn.setAttribute("points", points.map((point) => `${x(point)},${y(point)}`).join(" "));
  return drawn;
}

function showTraffic(data) {
  byId("traffic").hidden = data.hour === null;
  if (data.hour === null) return;
  const others = (data.nodes ?? []).length > 1 ? " For other nodes, see their consoles." : "";
  setText(byId("traffic-of"), `Commands that clients sent to node ${data.node}.${others}`);
  const points = data.hour.filter((point) => data.at - point.at <= HOUR_MS && point.at <= data.at);
  const last = data.hour[data.hour.length - 1];
  // One point alone would be no line.
  if (points.length > 0) points.unshift({ ...points[0], at: points[0].at - STEP_MS });
  const width = Math.min(HOUR_MS, Math.max(CHART_MS, data.at - (points[0]?.at ?? data.at)));
  document.querySelectorAll(".axis .since").forEach((since) => setText(since, `${span(width)} ago`));
  const highest = (value) => Math.max(0, ...points.map((point) => value(point) ?? 0));
  const rate = highest((point) => point.commands);
  setText(byId("rate-now"), last ? count(last.commands) : "–");
  setText(byId("rate-errors"), last?.errors > 0 ? `${count(last.errors)} errors/s` : "");
  setText(byId("rate-most"), `1 h peak ${count(rate)}, connected clients ${count(last?.clients)}`);
  byId("rate").replaceChildren(line(points, data, width, rate, (point) => point.commands, ""));
  const slow = highest((point) => point.p99_us);
  // Logarithmic, because one command that took 10 s would make all others a flat line.
  const height = (us) => Math.log2(Math.max(us ?? 0, 64) / 64);
  const isUsed = last && last.p99_us !== null;
  setClass(byId("latency-half"), isUsed ? "half" : "");
  setText(byId("latency-half"), isUsed ? `p50 ${micros(last.p50_us)}` : "");
  setClass(byId("latency-most-of"), isUsed ? "most-of" : "");
  setText(byId("latency-most-of"), isUsed ? `p99 ${micros(last.p99_us)}` : "no commands now");
  setText(byId("latency-most"), `1 h peak p99 ${micros(slow)}; log scale`);
  byId("latency").replaceChildren(
    line(points, data, width, height(slow), (point) => height(point.p99_us), "most"),
    line(points, data, width, height(slow), (point) => height(point.p50_us), ""),
  );
}

const colour = (leader) => (leader === null ? "led-none" : `led-${leader % COLOURS}`);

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

function showGroups(groups) {
  if (groups === null) {
    fill("groups", null, "");
    return;
  }
  showRing(groups);
  const sorted = [...groups.filter((group) => group.leader === null), ...groups.filter((group) => group.leader !== null)];
  const shown = showsAllGroups ? sorted : sorted.slice(0, ROWS_MAX);
  const rows = shown.map((group) => [
    group.group,
    group.leader === null ? { text: "none", look: "bad" } : `node ${group.leader}`,
    group.replicas.join(", "),
    number(group.share === null ? "–" : `${group.share.toFixed(1)} %`),
    number(count(group.keys)),
  ]);
  fill("groups", rows, "No groups are known yet.");
  const button = byId("more-groups");
  button.hidden = groups.length <= ROWS_MAX;
  button.setAttribute("aria-expanded", String(showsAllGroups));
  setText(button, showsAllGroups ? "Show fewer groups" : `Show all ${groups.length} groups`);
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

function slowRow(row) {
  const client = row.name ? `${row.client} (${row.name})` : row.client;
  return [clock(row.at_ms), number(micros(row.took_us)), code(row.command.join(" ")), words(row.where ?? "–"), words(client)];
}

function show(data) {
  document.body.classList.remove("stale");
  showState(data);
  fill("nodes", data.nodes && data.nodes.map((node) => nodeRow(data, node)), "This node knows no others yet.");
  showTraffic(data);
  showGroups(data.groups);
  // The headline names these groups already.
  const lost = new Set((data.groups ?? []).filter((group) => group.leader === null).map((group) => group.group));
  const open = data.transactions && data.transactions.filter((row) => !(row.error && lost.has(row.group)));
  const none = lost.size > 0 ? "None known; groups without a leader can't report theirs." : "None.";
  fill("transactions", open && open.slice(0, ROWS_MAX).map(transactionRow), none);
  fill("plan", data.plan && data.plan.slice(0, ROWS_MAX).map(planRow), "None.");
  const hot = data.hot && data.hot.map((key) => [code(key.key), number(`${key.share} %`), number(`${key.writes} %`)]);
  fill("hot", hot, `No hot keys among the commands sent to node ${data.node}.`);
  const longer = "None longer than slowlog-log-slower-than.";
  fill("slow", data.slow && data.slow.map(slowRow), longer);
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

async function ask() {
  let answer;
  try {
    answer = await fetch("console/data", { cache: "no-store", signal: AbortSignal.timeout(ANSWER_MS) });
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
  if (known) showGroups(known.groups);
});

askForEver();
