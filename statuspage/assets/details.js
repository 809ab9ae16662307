// The panel beside the map: the selected partition, or else the ones that lag most.

import { choices, choose } from "./choices.js";
import { h } from "./dom.js";
import { age, clock, codeLabel, exact, offset, percent, rate, short } from "./format.js";
import { describeMove } from "./timeline.js";
import { badge, clientButton, meter, note, partitionButton } from "./widgets.js";

export function conditionOf(p) {
  const [problem] = p.problems;
  if (problem) return badge(problem.severity, codeLabel(problem.code));
  if (p.paused) return badge("info", "Paused");
  if (!p.owner) return badge("info", "No owner");
  return p.why ? badge("warning", "Waiting") : badge("ok", "OK");
}

// partitions are those that match the filter.
export function detailsView(selected, partitions, history) {
  return h("aside", { id: "details", class: selected && "selected", "aria-label": "Partition details" },
    selected ? partitionView(selected, history) : laggingView(partitions));
}

const fact = (name, value, key = name) => h("div", { key }, h("dt", {}, name), h("dd", {}, value));

function laggingView(partitions) {
  const worst = partitions.filter((p) => p.lag > 0).sort((a, b) => b.lag - a.lag).slice(0, 5);
  return [
    h("h3", {}, "Highest lag"),
    h("dl", {}, worst.map((p) => fact(partitionButton(p.name), meter(exact(p.lag), p.lag / worst[0].lag), p.name))),
    note(choices.selected ? `The group no longer has ${choices.selected}.` : "Select a partition for its offsets and moves."),
  ];
}

function partitionView(p, history) {
  const moves = history?.byClaim.get(p.claim) ?? [];
  return [
    h("h3", {}, p.name, conditionOf(p), h("button", { class: "link", onclick: () => choose({ selected: "" }) }, "Close")),
    p.why && !p.problems.some((problem) => problem.partition) && h("p", {}, p.why),
    p.problems.map((problem) => h("p", {}, problem.text)),
    h("dl", { key: "facts" },
      fact(p.whole ? "Owner of the topic" : "Owner", [clientButton(p.owner), p.expired > 0 && " (lease expired)"]),
      fact("Committed offset", offset(p.next)),
      fact("End offset", offset(p.end)),
      fact("Lag", exact(p.lag)),
      fact("Unfinished", exact(p.unfinished)),
      fact("Lag time", age(p.lagTime)),
      fact("Arriving", rate(p.arriving)),
      fact("Committed", rate(p.committed)),
      p.load >= 0 && fact(p.whole ? "Topic's share of load" : "Share of load", percent(p.load)),
      p.handlerTime > 0 && fact("Handler time", p.handlerTime < 1e6 ? `${short(p.handlerTime / 1e3)} µs` : `${short(p.handlerTime / 1e6)} ms`),
      fact("Fencing token", offset(p.token))),
    moves.slice(-3).reverse().map((move) => note(`${clock(move.time)} ${describeMove(move)}`)),
  ];
}
