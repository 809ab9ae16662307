// Connects the feeds to the views.

import { chartsView } from "./charts.js";
import { choices, choose, onChoice, saved } from "./choices.js";
import { patch } from "./dom.js";
import { Feed, pollNow } from "./feed.js";
import { groupsView } from "./groups.js";
import { headerView } from "./header.js";
import { lettersView, noLettersWait, withWarning } from "./letters.js";
import { filteredPartitions, isSelected, mapView } from "./map.js";
import { membersView } from "./members.js";
import { prepareHistory, prepareState } from "./model.js";
import { problemsView, totalsView } from "./summary.js";
import { timelineView } from "./timeline.js";
import { note, select } from "./widgets.js";

const main = document.querySelector("main");
const query = new URLSearchParams(location.search);
const active = () => !document.hidden && !choices.frozen;
const groups = new Feed({ data: "groups" });
const summaries = new Feed({ data: "summaries" });
let group = query.get("group");
let state;
let history;
let letters;
let wasActive = active();

function watchGroup() {
  state = new Feed({ data: "state", group }, prepareState);
  history = new Feed({ data: "history", group }, prepareHistory);
  letters = new Feed({ data: "letters", group });
  let drawn = false;
  state.run(active, () => {
    render();
    if (!state.data || drawn) return;
    drawn = true;
    letters.run(active, render); // not sooner, because a missing group is expensive to look for
    showSelection();
  });
  history.run(active, render);
}

function groupsChanged() {
  if (groups.data?.names.length === 1 && !query.has("groups")) {
    group = groups.data.names[0];
    query.set("group", group); // a copy of the URL must lead here even if more groups appear
    window.history.replaceState(window.history.state, "", `?${query}${location.hash}`);
    watchGroup();
  } else if (groups.data) {
    summaries.run(() => active() && !group, render);
  }
  render();
}

function content() {
  const { data, error } = state ?? groups;
  if (!data) return [!error && note("Reading the coordination topic…")];
  if (!group) return [groupsView(groups, summaries)];
  return [
    problemsView(withWarning(data, letters.data), noLettersWait(letters.data, state.now)),
    lettersView(letters.data, state.now),
    totalsView(data),
    membersView(data),
    mapView(data, history.data),
    chartsView(data),
    timelineView(data, history),
  ];
}

// The feed that says how fresh the page is.
const mainFeed = () => state ?? (groups.data ? summaries : groups);

function titlePrefix(feed) {
  if (choices.frozen) return "(frozen) ";
  if (feed.stale || (feed.old && document.hidden)) return feed.data ? "(stale) " : "(no data) ";
  const problems = feed.data?.trouble ? withWarning(feed.data, letters.data).trouble.length : 0;
  return problems > 0 ? `(${problems}) ` : "";
}

function renderHeader() {
  const feed = mainFeed();
  document.title = `${titlePrefix(feed)}${group || "Groups"} · Marshal`;
  main.classList.toggle("stale", feed.stale && !choices.frozen);
  main.classList.toggle("old", feed.stale || feed.old);
  patch(document.getElementById("top"), headerView(group, feed, groups.data?.names ?? []));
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

// Polls at once if the viewer has returned to the tab or to the live view.
function resume() {
  if (active() && !wasActive) pollNow();
  wasActive = active();
  render();
}

// A new filter closes the details of a partition that it leaves out.
function choicesChanged({ filter, selected }) {
  if (filter && !selected && state?.data && !filteredPartitions(state.data).some(isSelected)) choices.selected = "";
  resume();
}

// The browser does not reload the page for a link that differs only in its fragment.
function followLink() {
  choose(saved());
  showSelection();
}

function showSelection() {
  if (choices.selected) select(choices.selected);
}

// Keeps the ages on the page current. A group's page is costly to draw, and each new sample draws it anyway.
function tick() {
  if (active() && (!state || state.stale)) render();
  else renderHeader();
}

if (group) watchGroup();
else groups.run(() => active() && !group, groupsChanged);
onChoice(choicesChanged);
document.addEventListener("visibilitychange", resume);
addEventListener("hashchange", followLink);
addEventListener("resize", render);
render();
setInterval(tick, 1000);
