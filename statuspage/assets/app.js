// Connects the feeds to the views.

import { chartsView } from "./charts.js";
import { choices, onChoice } from "./choices.js";
import { patch } from "./dom.js";
import { Feed } from "./feed.js";
import { groupsView } from "./groups.js";
import { headerView } from "./header.js";
import { lettersView } from "./letters.js";
import { mapView } from "./map.js";
import { membersView } from "./members.js";
import { prepareHistory, prepareState } from "./model.js";
import { problemsView, totalsView } from "./summary.js";
import { timelineView } from "./timeline.js";
import { note } from "./widgets.js";

const main = document.querySelector("main");
const query = new URLSearchParams(location.search);
const active = () => !document.hidden && !choices.frozen;
const groups = new Feed({ data: "groups" }, 120_000);
const summaries = new Feed({ data: "summaries" }, 120_000);
let group = query.get("group");
let state;
let history;
let letters;
let summarizing = false;

function watchGroup() {
  state = new Feed({ data: "state", group }, 9000, prepareState);
  history = new Feed({ data: "history", group }, 15_000, prepareHistory);
  letters = new Feed({ data: "letters", group }, 60_000);
  state.run(active, render);
  history.run(active, render);
  letters.run(() => active() && state.data !== null, render); // a missing group is expensive to look for
}

function groupsChanged() {
  if (groups.data?.names.length === 1 && !query.has("groups")) {
    group = groups.data.names[0];
    watchGroup();
  } else if (groups.data && !summarizing) {
    summarizing = true;
    summaries.run(() => active() && !group, render);
  }
  render();
}

function content() {
  const { data, error } = state ?? groups;
  if (!data) return [!error && note("Reading the coordination topic…")];
  if (!group) return [groupsView(data, summaries.data)];
  return [
    problemsView(data),
    lettersView(letters.data, data.time),
    totalsView(data),
    membersView(data),
    mapView(data, history.data),
    chartsView(data),
    timelineView(data, history),
  ];
}

function renderHeader() {
  const feed = state ?? groups;
  const problems = state?.data?.trouble.length;
  const prefix = feed.stale ? "(stale) " : problems ? `(${problems}) ` : "";
  document.title = `${prefix}${group || "Groups"} · Marshal`;
  main.classList.toggle("stale", feed.stale && !choices.frozen);
  patch(document.getElementById("top"), headerView(group, feed));
}

function render() {
  const focused = document.activeElement;
  const section = focused?.closest("section");
  renderHeader();
  patch(main, content());
  if (section && !focused.isConnected) { // its row is gone: keep the keyboard in the same section
    section.tabIndex = -1;
    section.focus({ preventScroll: true });
  }
}

if (group) watchGroup();
else groups.run(() => active() && !group, groupsChanged);
onChoice(render);
addEventListener("resize", render);
render();
setInterval(renderHeader, 1000);
