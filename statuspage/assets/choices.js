// What the viewer has chosen. The URL's fragment holds the choices that are worth sharing, and the
// browser's history holds the sorts and pages, so that Back restores them.

const SHARED = { filter: "", selected: "", mode: "" };
let listener;
let saving;

export const choices = { frozen: false, span: 3600_000, kind: "", pages: {}, sorts: {}, ...saved() };

export function saved() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  const shared = Object.keys(SHARED).map((name) => [name, fragment.get(name) ?? SHARED[name]]);
  return { ...history.state, ...Object.fromEntries(shared) };
}

export function onChoice(callback) {
  listener = callback;
}

export function choose(changes) {
  Object.assign(choices, changes);
  listener(changes);
  clearTimeout(saving);
  saving = setTimeout(save, 300); // browsers limit how often the URL may change
}

export function save() {
  const changed = Object.keys(SHARED).filter((name) => choices[name] !== SHARED[name]);
  const url = new URL(location.href);
  url.hash = new URLSearchParams(changed.map((name) => [name, choices[name]]));
  history.replaceState({ pages: choices.pages, sorts: choices.sorts }, "", url);
}

document.addEventListener("click", (event) => event.target.closest("a") && save()); // before the page is left

// Reports whether any of the names contains the filter, or equals it if the filter is in quotes.
export function matches(...names) {
  const filter = choices.filter.trim();
  if (filter === "") return true;
  if (/^".*"$/s.test(filter)) return names.includes(filter.slice(1, -1));
  return names.some((name) => name?.toLowerCase().includes(filter.toLowerCase()));
}

// Returns a function like matches that accepts only the best of the known names: the one that equals the
// filter or, failing that, differs from it only in case. If there is none, it returns matches.
export function bestMatcher(known) {
  const filter = choices.filter.trim();
  const matching = known.filter((name) => matches(name));
  const best = matching.find((name) => name === filter) ?? matching.find((name) => name?.toLowerCase() === filter.toLowerCase());
  return best ? (...names) => names.includes(best) : matches;
}
