// Elements that several views share.

import { choices, choose } from "./choices.js";
import { h } from "./dom.js";
import { exact, UNKNOWN } from "./format.js";
import { colourOf } from "./model.js";

export const SYMBOLS = { ok: "✓", info: "II", waiting: "◆", warning: "▲", error: "✕" };

export function section(id, title, controls, ...content) {
  return h("section", { key: id, id, "aria-labelledby": `${id}-title` },
    h("header", {}, h("h2", { id: `${id}-title` }, title), controls),
    content);
}

export const note = (...text) => h("p", { class: "note" }, text);

export function badge(severity, text) {
  const symbol = severity !== "info" && h("span", { "aria-hidden": true }, SYMBOLS[severity], " ");
  return h("span", { class: `badge ${severity}` }, symbol, text);
}

// A client ID that filters the page when it is pressed, or clears that filter.
export function clientButton(client) {
  if (!client) return UNKNOWN;
  const filter = `"${client}"`;
  const pressed = choices.filter === filter;
  const onclick = () => choose({ filter: pressed ? "" : filter, pages: {} });
  return h("button", { class: "client", style: colourOf(client), title: client, "aria-pressed": pressed, onclick }, client);
}

// Opens a partition's details, and scrolls to them and to its cell. The details follow while the map scrolls.
export function select(name) {
  choose({ selected: name });
  for (const part of ["#details", "#map [aria-selected=true]"]) document.querySelector(part)?.scrollIntoView({ block: "nearest" });
}

export const partitionButton = (name) => h("button", { key: name, class: "link", onclick: () => select(name) }, name);

// Buttons that set choices[name]. Each option is a value and its label.
export function switcher(label, name, options, current = choices[name]) {
  return h("div", { key: name, class: "switcher", role: "group", "aria-label": label },
    options.map(([value, text]) =>
      h("button", { "aria-pressed": current === value, onclick: () => choose({ [name]: value }) }, text)));
}

export function meter(text, fraction) {
  if (text === UNKNOWN) return text;
  return [text, h("span", { class: "meter", style: `--fill: ${100 * Math.max(0, fraction || 0)}%` })];
}

// Returns the current page of items, and the buttons that turn it.
export function paged(name, items, size, noun = name) {
  if (items.length <= size) return [items, null];
  const last = Math.ceil(items.length / size) - 1;
  const page = Math.min(choices.pages[name] ?? 0, last);
  const shown = items.slice(page * size, (page + 1) * size);
  // A disabled button would lose focus, so these are only marked as disabled.
  const turn = (text, to) =>
    h("button", { "aria-disabled": to === page, onclick: () => choose({ pages: { ...choices.pages, [name]: to } }) }, text);
  return [shown, h("nav", { key: `${name} pager`, class: "pager", "aria-label": `Pages of ${name}` },
    `${exact(page * size + 1)}–${exact(page * size + shown.length)} of ${exact(items.length)} ${noun}`,
    turn("Previous", Math.max(0, page - 1)),
    turn("Next", Math.min(last, page + 1)))];
}

// A paged table. A column has a title and a cell function. If it also has a number function, its
// heading sorts the rows by that, largest first. Equal rows keep their order.
export function table(name, rows, keyOf, allColumns, pageSize = 10) {
  const columns = allColumns.filter(Boolean);
  const sorted = columns.find((column) => column.title === choices.sorts[name]);
  const ordered = sorted ? rows.toSorted((a, b) => (sorted.number(b) ?? -1) - (sorted.number(a) ?? -1)) : rows;
  const [shown, pager] = paged(name, ordered, pageSize);
  const layout = (column) => ({ key: column.title, class: column.number ? "number" : column.class });
  const sortBy = (column) => choose({
    sorts: { ...choices.sorts, [name]: column === sorted ? null : column.title },
    pages: { ...choices.pages, [name]: 0 },
  });
  const heading = (column) =>
    h("th", { ...layout(column), scope: "col", "aria-sort": column === sorted ? "descending" : undefined },
      column.number ? h("button", { onclick: () => sortBy(column) }, column.title) : column.title);
  return [
    h("div", { key: name, class: "scroll" }, h("table", { "aria-label": name },
      h("thead", {}, h("tr", {}, columns.map(heading))),
      h("tbody", {}, shown.map((row) =>
        h("tr", { key: keyOf(row) }, columns.map((column) => h("td", layout(column), column.cell(row)))))))),
    pager,
  ];
}
