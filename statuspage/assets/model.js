// Adds the indexes and derived values that the views need to the server's responses.

import { compareNames, partitionName } from "./format.js";

const HUES = [255, 160, 90, 315, 205, 55, 128, 285];
const MAX_COLOURS = 10_000;
const hues = new Map();

// Returns the style that gives an element a client's colour. Red is left for problems. In a large
// group the colours repeat.
export function colourOf(client) {
  if (!hues.has(client)) hues.set(client, HUES[hues.size] ?? 55 + 12 * ((hues.size * 7) % 24));
  return `--hue: ${hues.get(client)}`;
}

export function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return groups;
}

export const largest = (items, valueOf) => items.reduce((most, item) => Math.max(most, valueOf(item) ?? 0), 0);

// A wait for the application that is not a fault yet. It may be the start of a hang, or a batch that is filling.
export const isWaitNotice = ({ severity, code }) => severity === "info" && (code === "stalled" || code === "unread");

export function prepareState(state) {
  if (hues.size > MAX_COLOURS) hues.clear();
  state.members.sort((a, b) => compareNames(a.client, b.client));
  state.members.forEach((member) => colourOf(member.client));
  state.partitions.forEach((p, index) => {
    p.index = index;
    p.name = partitionName(p);
    p.claim = p.whole ? `${p.topic}/*` : p.name;
    p.owned = Boolean(p.owner) && !p.expired;
    p.problems = (p.problems ?? []).map((i) => state.problems[i]);
  });
  state.hasLoad = state.members.some((member) => member.load > 0);
  state.trouble = state.problems.filter((problem) => problem.severity !== "info");
  return state;
}

export function prepareHistory(history) {
  history.byClaim = new Map();
  for (const move of history.moves) {
    for (const claim of move.claims) {
      if (!history.byClaim.has(claim)) history.byClaim.set(claim, []);
      history.byClaim.get(claim).push(move);
    }
  }
  return history;
}
