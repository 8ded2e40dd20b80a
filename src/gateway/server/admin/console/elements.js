"use strict";

// Formats figures, and puts texts into the page. Names of keys, clients and commands come from strangers: they only ever become text nodes,
// never markup.

const COLOURS = 6;
const SVG = "http://www.w3.org/2000/svg";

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

const compact = new Intl.NumberFormat("en", { notation: "compact" }).format;
const sum = (values) => values.reduce((total, value) => total + (value ?? 0), 0);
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
  cell.title = look.startsWith("clipped") ? text : "";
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

/** Fills the table of a section. Hides the section if the user may not see it, or if it has no rows and no words for that. */
function fill(id, rows, nothing = "") {
  const section = byId(id);
  section.hidden = rows === null || (rows.length === 0 && nothing === "");
  if (section.hidden) return;
  const none = section.querySelector(".nothing");
  if (none) {
    none.hidden = rows.length > 0;
    setText(none, nothing);
  }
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
/** One line, however long the text is. */
const clipped = (text, look = "") => ({ text, look: `clipped ${look}` });

/** The class that gives an element the colour of a node. */
const colour = (node) => (node === null ? "node-none" : `node-${node % COLOURS}`);

