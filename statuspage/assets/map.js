// The partition map. It is one tab stop, and the arrow keys move within it.

import { cellID, columnsAround, denseCells, labelledCells, selectCell, swatch } from "./cells.js";
import { choices, matches } from "./choices.js";
import { conditionOf, detailsView } from "./details.js";
import { h } from "./dom.js";
import { count, exact, offset, percent, rate, short } from "./format.js";
import { groupBy, largest } from "./model.js";
import { clientButton, note, paged, partitionButton, section, switcher, table } from "./widgets.js";

const MAX_LABELLED = 120; // with more partitions, cells have no room for text
const MAX_OWNER_COLOURS = 24; // with more members, the map starts out coloured by lag
const TOPICS_PER_PAGE = 100;
const LAG_STEPS = [10, 100, 1000, 10_000, 100_000];

export function filteredPartitions({ members, partitions }, accepts = matches) {
  const onHost = new Set(members.filter((m) => accepts(m.host)).map((m) => m.client));
  return partitions.filter((p) => accepts(p.name, p.topic, p.owner) || onHost.has(p.owner));
}

export const isSelected = (p) => p.name === choices.selected || `${p.topic}/*` === choices.selected;

export function mapView(state, history) {
  if (state.partitions.length === 0) {
    return section("partitions", "Partitions", null, note("No partitions. They appear when a member subscribes to a topic that exists."));
  }
  const partitions = filteredPartitions(state);
  const selected = state.partitions.find(isSelected);
  const modes = [["owner", "Owner"], ["lag", "Lag"], state.hasLoad && ["load", "Load"], ["table", "Table"]];
  const mode = choices.mode || (state.members.length > MAX_OWNER_COLOURS ? "lag" : "owner");
  let content = note("No partition matches the filter.");
  if (partitions.length > 0) {
    content = mode === "table" ? tableView(partitions, state.hasLoad) : gridView(partitions, selected, mode);
  }
  return section("partitions", "Partitions", switcher("Show partitions by", "mode", modes.filter(Boolean), mode),
    h("div", { class: "split" }, h("div", {}, content), detailsView(selected, partitions, history)));
}

function tableView(partitions, hasLoad) {
  const numeric = (title, number, format) => ({ title, number, cell: (p) => format(number(p)) });
  return table("partitions", partitions, (p) => p.name, [
    { title: "Partition", cell: (p) => partitionButton(p.name) },
    { title: "Owner", cell: (p) => clientButton(p.owner) },
    { title: "Condition", cell: conditionOf },
    numeric("Offset", (p) => p.next, offset),
    numeric("Lag", (p) => p.lag, exact),
    numeric("Arriving", (p) => p.arriving, rate),
    hasLoad && numeric("Load", (p) => p.load, percent),
  ]);
}

function gridView(partitions, selected, mode) {
  const [topics, pager] = paged("topics", [...groupBy(partitions, (p) => p.topic)], TOPICS_PER_PAGE);
  const shown = topics.flatMap(([, cells]) => cells);
  const labelled = shown.length <= MAX_LABELLED;
  const scale = heatScale(partitions, mode);
  const size = shown.length > 4000 ? 7 : shown.length > 1000 ? 11 : 18;
  const width = innerWidth > 800 ? Math.min(innerWidth, 1440) - 400 : innerWidth - 50; // roughly; the SVG scales
  const columns = 10 * Math.max(1, Math.round(width / size / 10));
  const topicView = ([topic, cells]) =>
    h("div", { key: topic, role: "group", "aria-label": topic, style: `--cells: ${cells.length}` },
      h("h3", { "aria-hidden": true }, topic, " ", h("small", {}, cells[0].partition >= 0 && count(cells.length, "partition"))),
      labelled ? labelledCells(cells, selected, scale) : denseCells(cells, selected, scale, size, columns));
  return [
    h("div", {
      id: "map", class: labelled ? "labelled" : undefined, role: "listbox", tabindex: 0, "aria-label": "Partition map",
      "aria-activedescendant": shown.includes(selected) ? cellID(selected) : undefined,
      onkeydown: (event) => navigate(event, shown),
    }, topics.map(topicView)),
    legendView(scale, labelled),
    pager,
  ];
}

// Returns the thresholds between the shades of the current mode, or null to colour by owner.
function heatScale(partitions, mode) {
  if (mode === "lag") return { field: "lag", steps: LAG_STEPS, format: short };
  if (mode !== "load") return null;
  const most = largest(partitions, (p) => p.load) || 1;
  return { field: "load", steps: [32, 16, 8, 4, 2].map((divisor) => most / divisor), format: percent };
}

function legendView(scale, labelled) {
  const entry = (look, text) => h("span", {}, swatch(look), text);
  return h("p", { class: "legend" },
    scale && [0, ...scale.steps].map((step, i) => entry(`heat-${i}`, `${scale.format(step)}+`)),
    !labelled && entry("vacant", scale ? "Unknown" : "No owner"),
    entry("error", "Error"),
    entry("warning", "Warning"),
    entry("waiting", "Waiting"),
    entry("info", "Paused"),
    !labelled && h("span", {}, "Filter by member or topic to see labels."));
}

function navigate(event, shown) {
  if (event.altKey || event.ctrlKey || event.metaKey) return;
  const current = shown.findIndex((p) => p.name === choices.selected);
  const columns = () => (current < 0 ? 1 : columnsAround(shown[current]));
  // Moves by a row, but stops at the nearest cell of another topic.
  const row = (direction) => {
    let i = current;
    for (let left = columns(); left > 0 && shown[i]?.topic === shown[current]?.topic; left--) i += direction;
    return i;
  };
  const target = {
    ArrowLeft: () => current - 1,
    ArrowRight: () => current + 1,
    ArrowUp: () => row(-1),
    ArrowDown: () => row(1),
    Home: () => 0,
    End: () => shown.length - 1,
  }[event.key];
  if (!target) return;
  event.preventDefault();
  const next = Math.max(0, Math.min(shown.length - 1, target()));
  selectCell(shown[next]);
}
