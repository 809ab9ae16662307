// The group's problems and totals. The filter does not apply here, so it never hides a problem.

import { h } from "./dom.js";
import { age, codeLabel, count, exact, plural, rate, sentence, short } from "./format.js";
import { groupBy, isWaitNotice } from "./model.js";
import { badge, clientButton, note, paged, partitionButton, section } from "./widgets.js";

// noLetters says that no dead letter waits. They block nothing, but green needs that too.
export function problemsView({ problems, trouble, running, holds }, noLetters) {
  const kinds = groupBy(problems, (problem) => `${problem.severity} ${problem.code}`);
  const healthy = trouble.length === 0 && running > 0 && !holds;
  return section("problems", title(problems, trouble, running), healthy && badge(noLetters ? "ok" : "info", "Healthy"),
    [...kinds].map(([key, alike]) => kindView(key, alike)));
}

function title(problems, trouble, running) {
  if (trouble.length > 0) return count(trouble.length, "problem");
  if (running === 0) return "The group is not running";
  return problems.some(isWaitNotice) ? "Waiting for the application" : "No problems";
}

// The text follows the client's button, so it need not start with the client ID.
function withoutClient({ text, client }) {
  return client && text.startsWith(`${client} `) ? text.slice(client.length + 1) : text;
}

// Shows problems of one kind, so that thousands of them cannot bury another kind.
function kindView(key, problems) {
  const [first] = problems;
  const [shown, pager] = paged(key, problems, 3, "of this kind");
  const row = (problem, i) => h("li", { key: problem.partition ?? problem.client },
    h("p", {},
      problem.partition && partitionButton(problem.partition),
      problem.client && clientButton(problem.client),
      withoutClient(problem)),
    problem.advice && problem.advice !== shown[i + 1]?.advice && note(sentence(problem.advice)),
    problem.command && problem.command !== shown[i + 1]?.command && h("code", {}, problem.command));
  return h("div", { key, class: `problem ${first.severity}` },
    h("h3", {}, badge(first.severity, codeLabel(first.code))),
    h("div", {}, h("ul", {}, shown.map(row)), pager));
}

export function totalsView({ members, partitions, series, unfinished, lagTime }) {
  const now = series.at(-1);
  const alive = members.filter((member) => member.status === "alive").length;
  const owned = partitions.filter((p) => p.owned).length;
  const unknown = partitions.filter((p) => p.lag < 0).length;
  const total = (title, value, detail) => h("div", {}, h("dt", {}, title), h("dd", {}, h("b", {}, value), " ", detail));
  return h("dl", { id: "totals" },
    total("Members", exact(alive), `of ${exact(members.length)} alive`),
    total("Partitions", exact(owned), `of ${exact(partitions.length)} owned`),
    total("Lag", short(now.lag), unknown > 0 ? `${count(unknown, "partition")} unknown` : now.lag >= 0 && plural(now.lag, "message")),
    total("Lag time", age(lagTime), unfinished >= 0 && `${short(unfinished)} unfinished`),
    total("Committed", rate(now.committed), now.arriving >= 0 && `of ${rate(now.arriving)} arriving`));
}
