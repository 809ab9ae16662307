// The ownership timeline: a lane for each partition, and a table of the moves with their causes.

import { timeAxis } from "./charts.js";
import { choices, matches } from "./choices.js";
import { h } from "./dom.js";
import { clock, exact, sentence, timeZone } from "./format.js";
import { colourOf } from "./model.js";
import { badge, clientButton, note, paged, partitionButton, section, switcher, table } from "./widgets.js";

const LANES_PER_PAGE = 18;
const MAX_MOVES_PER_LANE = 200;
const SPANS = [[60_000, "1 min"], [600_000, "10 min"], [3600_000, "1 h"]];
const KINDS = [["", "All"], ["handover", "Handovers"], ["eviction", "Evictions"]];
const MARKS = { handover: "◆", eviction: "✕", claim: "●", release: "○", park: "■", seek: "»" };

const topicOf = (claim) => claim.slice(0, claim.lastIndexOf("/"));

export function describeMove({ kind, from, to, text }) {
  return `${sentence(kind)}${from ? ` from ${from}` : ""}${to && to !== from ? ` ${from ? "to" : "by"} ${to}` : ""}: ${text}`;
}

export function timelineView(state, feed) {
  return section("timeline", "Ownership timeline", [switcher("Events", "kind", KINDS), switcher("Time span", "span", SPANS)],
    feed.error && note(badge("warning", "Out of date"), " ", feed.error),
    feed.data ? historyView(state, feed.data) : note("Reading the history…"));
}

function historyView(state, history) {
  const to = Math.max(state.time, history.moves.at(-1)?.time ?? 0);
  const moves = history.moves
    .filter((move) => move.time >= to - choices.span && (!choices.kind || move.kind === choices.kind))
    .map((move) => ({ ...move, claims: move.claims.filter((claim) => matches(claim, topicOf(claim), move.from, move.to)) }))
    .filter((move) => move.claims.length > 0);
  const truncated = history.truncated && note("Some earlier moves are not available.");
  if (moves.length === 0) return [note(choices.filter || choices.kind ? "No move in this period matches." : "No partition moved in this period."), truncated];
  const from = moves[0].time - Math.max(1000, (to - moves[0].time) / (moves[0].from ? 8 : 50));
  moves.reverse();
  return [
    lanesView(state, history, moves, from, to),
    table("moves", moves, (move) => move.id, [
      { title: `Time (${timeZone})`, cell: (move) => clock(move.time) },
      { title: "Event", cell: (move) => kindView(move.kind) },
      { title: "Partitions", cell: claimsView, class: "claims" },
      { title: "From", cell: (move) => clientButton(move.from) },
      { title: "To", cell: (move) => clientButton(move.to) },
      { title: "Cause", cell: (move) => move.text, class: "prose" },
    ]),
    truncated,
  ];
}

const kindView = (kind) => h("span", { class: kind }, h("span", { "aria-hidden": true }, MARKS[kind]), " ", sentence(kind));

function claimsView({ claims }) {
  return [claims.slice(0, 2).map(partitionButton), claims.length > 2 && `+${exact(claims.length - 2)}`];
}

// Lanes are in the map's order if they fit on a page. Otherwise the latest to move come first.
function lanesView(state, history, moves, from, to) {
  const claims = [...new Set(moves.flatMap((move) => move.claims))];
  if (claims.length <= LANES_PER_PAGE) {
    const order = new Map(state.partitions.map((p) => [p.claim, p.index]));
    claims.sort((a, b) => (order.get(a) ?? -1) - (order.get(b) ?? -1));
  }
  const [shown, pager] = paged("moved partitions", claims, LANES_PER_PAGE);
  const expired = new Map(state.partitions.filter((p) => p.expired).map((p) => [p.claim, p.expired]));
  return h("div", { class: "lanes" },
    shown.map((claim) => laneView(claim, history.byClaim.get(claim).filter((move) => move.time >= from), from, to, expired.get(claim))),
    timeAxis(from, to),
    h("p", { class: "legend" }, Object.keys(MARKS).filter((kind) => moves.some((move) => move.kind === kind)).map(kindView)),
    pager);
}

// No move records that a lease has expired until a running member evicts its holder, so the last bar
// ends at that time. The history can be newer than the state, and already have the next owner.
function laneView(claim, allMoves, from, to, expired) {
  const moves = allMoves.slice(-MAX_MOVES_PER_LANE);
  const until = expired > moves.at(-1)?.time ? expired : to;
  const x = (time) => (100 * (time - from)) / (to - from);
  const bar = (owner, start, end) => owner && h("span", {
    class: "bar owned", title: owner, style: `left: ${x(start)}%; width: ${x(end) - x(start)}%; ${colourOf(owner)}`,
  }, x(end) - x(start) > 4 && owner);
  const mark = (move) => h("span", {
    class: `mark ${move.kind}`, style: `left: ${x(move.time)}%`, title: `${clock(move.time)} ${describeMove(move)}`,
  }, MARKS[move.kind]);
  return h("div", { key: claim, class: "lane" },
    h("span", { title: claim }, h("bdi", {}, claim)),
    h("div", { "aria-hidden": true }, // the table has the same facts
      moves.length === allMoves.length && bar(moves[0]?.from, from, moves[0]?.time),
      moves.map((move, i) => bar(move.to, move.time, moves[i + 1]?.time ?? until)),
      moves.map(mark)));
}
