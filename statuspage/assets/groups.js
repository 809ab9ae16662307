// The group chooser.

import { matches } from "./choices.js";
import { h } from "./dom.js";
import { age, count, exact, sentence, UNKNOWN } from "./format.js";
import { badge, note, section, table } from "./widgets.js";

// The summaries arrive after the names, and may lack some groups.
export function groupsView({ names, since }, summaries) {
  const known = new Map(summaries?.groups.map((group) => [group.name, group]));
  const rows = names.filter((name) => matches(name)).map((name) => known.get(name) ?? { name });
  const empty = names.length > 0 ? "No group matches the filter." : "No groups yet. A group appears when its first worker starts.";
  const columns = [
    { title: "Group", cell: (g) => h("a", { href: `?${new URLSearchParams({ group: g.name })}` }, g.name) },
    { title: "Status", cell: (g) => (g.status ? sentence(g.status) : UNKNOWN) },
    { title: "Problems", number: (g) => (g.status ? g.errors + g.warnings : -1), cell: problems },
    { title: "Dead letters", number: (g) => (g.letters?.hasTopic ? g.letters.count : -1), cell: deadLetters },
    { title: "Members", number: (g) => g.members, cell: (g) => exact(g.members) },
    { title: "Owned", number: (g) => g.owned, cell: (g) => (g.members >= 0 ? `${exact(g.owned)} of ${exact(g.partitions)}` : UNKNOWN) },
    { title: "Lag", number: (g) => g.lag, cell: (g) => exact(g.lag) },
    { title: "Lag time", number: (g) => g.lagTime, cell: (g) => age(g.lagTime) },
  ];
  return section("groups", "Groups", null,
    rows.length > 0 ? table("groups", rows, (g) => g.name, columns, 50) : note(empty),
    since && note(`Groups that stopped before ${new Date(since).toLocaleString()} may be missing. Open one with ?group=NAME.`));
}

function problems({ members, errors, warnings, letters }) {
  if (!(members >= 0)) return UNKNOWN;
  if (errors + warnings === 0) return noLettersWait(letters) ? badge("ok", "None") : "None";
  return badge(errors > 0 ? "error" : "warning", count(errors + warnings, "problem"));
}

// A row is green only if it is known that no dead letter waits.
const noLettersWait = (letters) => letters?.count === 0 && !letters.atLeast;

function deadLetters({ letters }) {
  if (!letters) return UNKNOWN;
  if (!letters.hasTopic) return "No topic";
  if (letters.count > 0) return badge("warning", `${letters.atLeast ? "At least " : ""}${exact(letters.count)} waiting`);
  return letters.atLeast ? h("span", { title: letters.failure ?? "The count ran out of time" }, "Not counted") : "0";
}
