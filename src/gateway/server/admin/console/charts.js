// The charts: a line for each node, from the steps that `console/data` tells.

const HOUR_MS = 3600 * 1000;
/** What one point stands for. */
const STEP_MS = 5000;
/** Times between the marks of the time axis, of which the first one that leaves few enough is used. */
const MARKS_MS = [15e3, 30e3, 60e3, 120e3, 300e3, 600e3, 900e3, 1800e3];
const CHART = { height: 150, left: 58, right: 10, top: 8, bottom: 22 };

/** The steps of each node, oldest first. Those of a node that has gone stay for their hour. */
const histories = new Map();
/** The nodes in the last answer, and whether one of them had been missing before, so that its history has a gap. */
let answering = new Set();
let hasGaps = true;

/** The query that asks only for the steps that the page lacks. */
function stepsQuery(knownAt) {
  return hasGaps ? "" : `?steps=${Math.ceil(Math.max(0, Date.now() - knownAt) / STEP_MS) + 2}`;
}

function learnSteps(data) {
  if (data.hour === null) return;
  const told = [[data.node, data.hour], ...Object.entries(data.others ?? {}).map(([id, points]) => [Number(id), points])];
  hasGaps = !hasGaps && told.some(([id]) => !answering.has(id));
  answering = new Set(told.map(([id]) => id));
  for (const [id, points] of told) {
    const older = (histories.get(id) ?? []).filter((point) => point.at < (points[0]?.at ?? Infinity));
    histories.set(id, [...older, ...points]);
  }
  for (const [id, points] of histories) histories.set(id, points.filter((point) => data.at - point.at <= HOUR_MS));
}

/** A node's newest step, if it answers. */
const newest = (id) => (answering.has(id) ? histories.get(id).at(-1) : undefined);
/** A figure of the newest step of each node that answers. */
const newestOfAll = (field) => [...answering].map((id) => newest(id)?.[field] ?? null).filter((value) => value !== null);

/** The sum of a figure over all nodes. Their steps end at different times, so each counts with its last one. */
function totalOf(field, now) {
  const ends = [...histories].flatMap(([id, points]) => points.map((point) => ({ id, point })));
  ends.sort((one, other) => one.point.at - other.point.at);
  const [last, totals] = [new Map(), new Map()];
  for (const { id, point } of ends) {
    last.set(id, point);
    const current = [...last.values()].filter((other) => point.at - other.at < 1.5 * STEP_MS);
    totals.set(Math.floor((now - point.at) / STEP_MS), [point.at, sum(current.map((other) => other[field]))]);
  }
  return [...totals.values()];
}

function shape(name, attributes, text = "") {
  const element = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.textContent = text;
  return element;
}

/** Round values from 0 to at least `most`. */
function marksUpTo(most, isBytes) {
  const least = Math.max(most / 4, 1);
  const power = isBytes ? 2 ** Math.floor(Math.log2(least)) : 10 ** Math.floor(Math.log10(least));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((size) => size >= least);
  return Array.from({ length: Math.max(1, Math.ceil(most / step)) + 1 }, (_, at) => at * step);
}

/** A line through `[time, value]` pairs. It ends where a value or a step is missing. */
function lineThrough(points, x, y, look) {
  let before = null;
  const moves = points.map(([at, value]) => {
    const goesOn = before !== null && at - before < 3 * STEP_MS;
    before = value === null ? null : at;
    // With round ends, a line of no length is a dot.
    return value === null ? "" : `${goesOn ? "L" : "M"}${x(at).toFixed(1)},${y(value).toFixed(1)}${goesOn ? "" : "h0"}`;
  });
  return shape("path", { class: look, d: moves.join("") });
}

/** Draws `lines`, each with a class and points, from the time `from` to `to`. `label` formats a value. */
function drawChart(svg, lines, from, to, label) {
  const [right, bottom] = [svg.clientWidth - CHART.right, CHART.height - CHART.bottom];
  const shown = lines.map(({ look, points }) => ({ look, points: points.filter(([at]) => at >= from) }));
  const highest = shown.flatMap(({ points }) => points).reduce((most, [, value]) => Math.max(most, value ?? 0), 0);
  const marks = marksUpTo(highest, label === bytes);
  const x = (at) => CHART.left + ((right - CHART.left) * (Math.min(at, to) - from)) / (to - from);
  const y = (value) => bottom - ((bottom - CHART.top) * value) / marks.at(-1);
  const parts = marks.flatMap((mark) => [
    shape("line", { x1: CHART.left, x2: right, y1: y(mark), y2: y(mark) }),
    shape("text", { class: "value", x: CHART.left - 6, y: y(mark) + 4 }, mark === 0 ? "0" : label(mark)),
  ]);
  const every = MARKS_MS.find((ms) => (to - from) / ms <= (right - CHART.left) / 80) ?? HOUR_MS;
  const format = { hour: "2-digit", minute: "2-digit", second: every < 60e3 ? "2-digit" : undefined, hourCycle: "h23" };
  for (let at = Math.ceil(from / every) * every; x(at) < right - 14; at += every) {
    const time = new Date(at).toLocaleTimeString([], format);
    parts.push(shape("line", { x1: x(at), x2: x(at), y1: bottom, y2: bottom + 4 }));
    parts.push(shape("text", { class: "time", x: x(at), y: CHART.height - 4 }, time));
  }
  svg.replaceChildren(...parts, ...shown.map(({ look, points }) => lineThrough(points, x, y, look)));
}

function showCharts(data) {
  byId("traffic").hidden = data.hour === null;
  if (data.hour === null) return;
  const ids = [...histories.keys()].sort((one, other) => one - other);
  const oldest = Math.min(data.at, ...ids.map((id) => histories.get(id)[0]?.at ?? data.at));
  const from = Math.max(data.at - Number(byId("period").value), Math.min(oldest, data.at - 60e3));
  const perNode = (field) => ids.map((id) => ({ look: colour(id), points: histories.get(id).map((point) => [point.at, point[field]]) }));
  const total = (field, look) => ({ look, points: totalOf(field, data.at) });
  const chart = (id, lines, label, now) => {
    drawChart(byId(id), lines, from, data.at, label);
    setText(byId(`${id}-now`), now);
  };
  const [commands, errors, clients, memory] = ["commands", "errors", "clients", "memory"].map((field) => sum(newestOfAll(field)));
  const failed = { look: "node-none", points: totalOf("errors", data.at).map(([at, errors]) => [at, errors || null]) };
  const rates = [total("commands", "total"), ...perNode("commands"), failed];
  chart("rate", rates, compact, `${count(commands)} in all${errors > 0 ? `, ${count(errors)} errors` : ""}`);
  const [halves, mosts] = [newestOfAll("p50_us"), newestOfAll("p99_us")];
  const slowest = `at worst p50 ${micros(Math.max(...halves))}, p99 ${micros(Math.max(...mosts))}`;
  chart("latency", perNode("p99_us"), micros, mosts.length > 0 ? slowest : "no commands now");
  chart("clients", [total("clients", "total"), ...perNode("clients")], compact, `${count(clients)} in all`);
  chart("memory", perNode("memory"), bytes, `${bytes(memory)} in all replicas`);
  const names = [["total", "all nodes"], ...ids.map((id) => [colour(id), `node ${id}`]), ["node-none", "errors"]];
  resize(byId("legend"), names.length, () => document.createElement("li")).forEach((item, at) => {
    setClass(item, names[at][0]);
    setText(item, names[at][1]);
  });
  const missing = (data.nodes ?? []).filter((node) => !answering.has(node.id)).map((node) => `node ${node.id}`);
  setText(byId("traffic-of"), missing.length > 0 ? `No current figures from ${missing.join(", ")}.` : "");
}

