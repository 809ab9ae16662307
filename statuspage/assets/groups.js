// The list of groups.

import { matches } from "./choices.js";
import { h } from "./dom.js";
import { age, codeLabel, count, duration, exact, UNKNOWN } from "./format.js";
import { isCounted, isCurrent, noLettersWait } from "./letters.js";
import { badge, note, section, table } from "./widgets.js";

const MAX_AGE = 30_000; // the server reads each group about three times as often

// The states that a group can be in, the most urgent first.
const STATES = ["errors", "stopped with lag", "unreadable", "warnings", "stopped", "held", "other"];

// The summaries arrive after the names, and may lack some groups.
export function groupsView(groups, summaries) {
  const { names, since } = groups.data;
  const now = summaries.data && summaries.now;
  const known = new Map(summaries.data?.groups.map((group) => [group.name, group]));
  // Groups that need attention come first. The others stay in the order of their names.
  const attention = (g) => Math.max(urgency(g), urgencyOf("stopped"));
  const rows = names
    .filter((name) => matches(name))
    .map((name) => known.get(name) ?? { name })
    .sort((a, b) => attention(b) - attention(a));
  const empty = names.length > 0 ? "No group matches the filter." : "No groups yet. A group appears when its first worker starts.";
  const columns = [
    { title: "Group", cell: (g) => nameView(g, now) },
    { title: "Status", cell: status },
    { title: "Problems", number: (g) => 1e9 * urgency(g) + (g.errors + g.warnings || 0), cell: (g) => h("div", { class: "badges" }, problems(g, now)) },
    { title: "Dead letters", number: (g) => (g.letters?.hasTopic ? g.letters.count : -1), cell: (g) => deadLetters(g, now) },
    { title: "Members", number: (g) => g.members, cell: (g) => exact(g.members) },
    { title: "Owned", number: (g) => g.owned, cell: (g) => (g.time ? `${exact(g.owned)} of ${exact(g.partitions)}` : UNKNOWN) },
    { title: "Lag", number: (g) => g.lag, cell: (g) => exact(g.lag) },
    { title: "Lag time", number: (g) => g.lagTime, cell: (g) => age(g.lagTime) },
  ];
  return section("groups", "Groups", null,
    groups.error && !summaries.stale && note(badge("warning", "New groups may be missing"), " ", groups.error),
    rows.length > 0 ? table("groups", rows, (g) => g.name, columns, 50) : note(empty),
    since && note(`Groups that stopped before ${new Date(since).toLocaleString()} may be missing. Open one with ?group=NAME.`));
}

function stateOf({ members, errors, warnings, lag, holds, failure }) {
  if (members > 0 && errors > 0) return "errors";
  if (members === 0 && errors > 0 && lag !== "0") return "stopped with lag";
  if (failure) return "unreadable";
  if (errors + warnings > 0) return members > 0 ? "warnings" : "stopped";
  return holds ? "held" : "other";
}

const urgencyOf = (state) => STATES.length - STATES.indexOf(state);
const urgency = (g) => urgencyOf(stateOf(g));
const isOld = (g, now) => Boolean(g.failure) || now - g.time > MAX_AGE;

function nameView(g, now) {
  return [
    h("a", { href: `?${new URLSearchParams({ group: g.name })}` }, g.name),
    g.time && isOld(g, now) && note(`Figures from ${duration(now - g.time)} ago`),
    g.failure && note(g.failure),
  ];
}

function status({ time, members, failure }) {
  if (failure) return badge("warning", "Unreadable");
  if (!time) return UNKNOWN;
  return members > 0 ? "Running" : "Stopped";
}

function problems(g, now) {
  if (!g.time) return UNKNOWN;
  const trouble = g.errors + g.warnings;
  const badges = [...g.holds ?? [], ...g.notices ?? []].map((code) => badge("info", codeLabel(code)));
  if (trouble > 0) badges.unshift(badge(g.errors > 0 ? "error" : "warning", count(trouble, "problem")));
  else if (!g.holds) badges.unshift(g.members > 0 && !isOld(g, now) && noLettersWait(g.letters, now) ? badge("ok", "None") : "None");
  return badges.map((item, i) => [i > 0 && " ", item]);
}

function deadLetters({ letters }, now) {
  if (!letters) return UNKNOWN;
  if (!letters.hasTopic) return "No topic";
  const title = letters.failure ?? (letters.atLeast ? "The count ran out of time" : undefined);
  if (!isCounted(letters)) return h("span", { title }, "Not counted");
  return h("div", { title },
    letters.count > 0 ? badge("warning", `${letters.atLeast ? "At least " : ""}${exact(letters.count)} waiting`) : "0",
    !isCurrent(letters, now) && note(`Counted ${duration(now - letters.time)} ago`));
}
