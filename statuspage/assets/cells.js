// Two ways to draw a topic's partitions. Labelled cells are elements. Dense cells are one SVG path
// per colour, because laying out 10,000 elements takes about a second.

import { choices, choose } from "./choices.js";
import { h } from "./dom.js";
import { percent, short } from "./format.js";
import { colourOf, groupBy, isWaitNotice } from "./model.js";
import { SYMBOLS } from "./widgets.js";

// Outlines within a square of 10 units, relative to its corner.
const SQUARE = "h9v9h-9z";
const SHAPES = {
  error: "m1,1l7,7m0,-7l-7,7",
  warning: "m4.5,0l5,9h-10z",
  info: "m1,0h2.5v9h-2.5zm4.5,0h2.5v9h-2.5z",
  waiting: "m4.5,0l4.5,4.5l-4.5,4.5l-4.5,-4.5z",
  vacant: "m1,1h7v7h-7z",
};

export const cellID = (p) => `cell-${p.index}`;

// Scrolls only if the cell is off the screen or, on a phone, would be behind its details.
export function selectCell(p) {
  choose({ selected: p?.name ?? "" });
  if (p) document.getElementById(cellID(p))?.scrollIntoView({ block: "nearest" });
}

const figure = (p) => (choices.mode === "load" ? `load ${percent(p.load)}` : `lag ${short(p.lag)}`);
const describe = (p) => [p.name, p.owner ?? "no owner", figure(p), ...p.problems.map(({ text }) => text)].join(", ");

function markOf(p) {
  const severity = p.problems[0]?.severity ?? "info";
  if (severity !== "info" || p.paused) return severity;
  return p.problems.some(isWaitNotice) ? "waiting" : "";
}

function fillOf(p, scale) {
  if (!scale) return p.owned ? "owned" : "vacant";
  const value = Number(p[scale.field]);
  return value >= 0 ? `heat-${scale.steps.filter((step) => value >= step).length}` : "vacant";
}

export function labelledCells(partitions, selected, scale) {
  return h("div", { key: "labelled", class: "cells" }, partitions.map((p) => {
    const mark = markOf(p);
    const attributes = {
      key: p.partition, id: cellID(p), role: "option", "aria-selected": p === selected, title: describe(p),
      class: `cell ${fillOf(p, scale)} ${mark && "marked"} ${mark}`, style: p.owner && colourOf(p.owner),
      onclick: () => selectCell(p),
    };
    return h("div", attributes,
      h("b", {}, p.partition < 0 ? "all" : p.partition),
      h("small", {}, figure(p)),
      h("span", {}, h("bdi", {}, p.owner ?? "no owner")),
      mark && h("i", { "aria-hidden": true }, SYMBOLS[mark]));
  }));
}

// size is the distance between cells in pixels.
export function denseCells(partitions, selected, scale, size, maxColumns) {
  const columns = Math.min(maxColumns, partitions.length);
  const rows = Math.ceil(partitions.length / columns);
  const corner = (i) => `M${10 * (i % columns)},${10 * Math.floor(i / columns)}`;
  const cells = partitions.map((p, i) => {
    const look = markOf(p) || fillOf(p, scale);
    return { look, style: look === "owned" ? colourOf(p.owner) : undefined, outline: corner(i) + (SHAPES[look] ?? SQUARE) };
  });
  const under = ({ currentTarget, clientX, clientY }) => {
    const { left, top, width } = currentTarget.getBoundingClientRect();
    const index = (distance) => Math.floor((distance * columns) / width);
    return partitions[index(clientY - top) * columns + index(clientX - left)];
  };
  const attributes = {
    class: "dense", role: "none", viewBox: `0 0 ${10 * columns} ${10 * rows}`, width: size * columns, "data-columns": columns,
    onclick: (event) => selectCell(under(event)),
    onpointermove: (event) => {
      event.currentTarget.parentNode.title = under(event) ? describe(under(event)) : "";
    },
  };
  const position = partitions.indexOf(selected);
  return h("div", {}, h("svg", attributes,
    [...groupBy(cells, (cell) => cell.style ?? cell.look)].map(([key, alike]) =>
      h("path", { key, class: alike[0].look, style: alike[0].style, d: alike.map((cell) => cell.outline).join("") })),
    position >= 0 && h("path", {
      key: cellID(selected), id: cellID(selected), role: "option", "aria-selected": true, "aria-label": describe(selected),
      d: `${corner(position)}m-2,-2h13v13h-13z`,
    })));
}

export function swatch(look) {
  return h("svg", { class: "dense", viewBox: "0 0 9 9", width: 10, "aria-hidden": true },
    h("path", { class: look, d: `M0,0${SHAPES[look] ?? SQUARE}` }));
}

// Returns how many cells fit in the row of the selected partition.
export function columnsAround(selected) {
  const grid = document.getElementById(cellID(selected)).parentNode;
  return Number(grid.dataset.columns ?? getComputedStyle(grid).gridTemplateColumns.split(" ").length);
}
