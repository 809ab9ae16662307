// The bar at the top: the group, the filter and how fresh the data is.

import { bestMatcher, choices, choose, matches, save } from "./choices.js";
import { h } from "./dom.js";
import { clock, duration } from "./format.js";
import { filteredPartitions } from "./map.js";
import { badge, select } from "./widgets.js";

export function headerView(group, feed, groupNames) {
  const hint = group ? "Filter by member, topic or partition" : "Filter groups";
  return [
    h("header", {},
      h("img", { src: "?asset=icon.svg", alt: "", width: 18, height: 18 }),
      h("h1", {}, "Marshal", group && [
        h("a", { href: "?groups" }, "Groups"),
        h("span", {}, group),
      ]),
      h("input", {
        id: "filter", type: "search", placeholder: hint, "aria-label": hint, "aria-keyshortcuts": "/",
        value: choices.filter,
        oninput: (event) => choose({ filter: event.target.value, pages: {} }),
        onkeydown: (event) => {
          if (event.key !== "Enter" || event.isComposing || choices.filter.trim() === "") return;
          if (!group) openBestGroup(groupNames);
          else if (feed.data) selectBestPartition(feed.data);
        },
      }),
      h("span", { id: "freshness" }, freshness(feed)),
      h("button", { id: "freeze", class: "outlined", onclick: () => choose({ frozen: !choices.frozen }) },
        choices.frozen ? "Go live" : "Freeze view")),
    h("div", { id: "banner", role: "alert" }, feed.stale && !choices.frozen && [
      h("strong", {}, feed.data ? `Stale: showing data from ${clock(feed.data.time)}. ` : "No data. "),
      feed.error || "Waiting for the status server.",
    ]),
  ];
}

function freshness(feed) {
  if (!feed.data) return badge("info", feed.error ? "Retrying" : "Loading");
  if (choices.frozen) return badge("info", `Frozen, ${duration(feed.age)} old`);
  if (feed.stale) return badge("error", `Stale, ${duration(feed.age)} old`);
  if (feed.old) return badge("info", `Updating, ${duration(feed.age)} old`);
  return badge("ok", "Live");
}

function selectBestPartition(state) {
  const names = [...state.partitions.flatMap((p) => [p.name, p.topic]), ...state.members.flatMap((m) => [m.client, m.host])];
  const [partition] = filteredPartitions(state, bestMatcher(names));
  if (partition) select(partition.name);
}

// A group with the exact name may be on a later page of the list.
function openBestGroup(names) {
  const accepts = bestMatcher(names);
  if (accepts === matches) {
    document.querySelector("#groups td a")?.click();
  } else {
    save();
    location.assign(`?${new URLSearchParams({ group: names.find((name) => accepts(name)) })}`);
  }
}

document.addEventListener("keydown", (event) => {
  const filter = document.getElementById("filter");
  if (event.key === "/" && event.target !== filter && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    filter.focus();
  } else if (event.key === "Escape") {
    choose({ filter: "", selected: "" });
  }
});
