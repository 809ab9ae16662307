// The group's waiting dead letters. They block nothing, so they are no problem until they are about to expire.

import { h } from "./dom.js";
import { count, duration, exact, offset } from "./format.js";
import { badge, note, section } from "./widgets.js";

const MAX_AGE = 60_000; // the server may rest for half of this between counts

// In this file, now is the server's time.
export const isCurrent = (letters, now) => !letters.failure && (!letters.hasTopic || now - letters.time <= MAX_AGE);

export const noLettersWait = (letters, now) => letters?.count === 0 && !letters.atLeast && isCurrent(letters, now);

export const isCounted = ({ count: waiting, atLeast }) => waiting > 0 || !atLeast;

// Returns a group's state with the warning of its dead letters, if they have one.
export function withWarning(state, letters) {
  if (!letters?.warning) return state;
  const trouble = [...state.trouble, letters.warning];
  return { ...state, trouble, problems: [...trouble, ...state.problems.filter((problem) => problem.severity === "info")] };
}

// Returns nothing for a group without a dead-letter topic.
export function lettersView(letters, now) {
  if (!letters?.hasTopic) return null;
  const { count: waiting, atLeast, replaying, failure } = letters;
  return section("letters", title(letters),
    isCounted(letters) && !isCurrent(letters, now) && badge("warning", `Counted ${duration(now - letters.time)} ago`),
    failure && note(`The latest count failed: ${failure}`),
    waiting > 0 && h("p", {},
      `The oldest${atLeast ? " found" : ""} is ${letters.partition} offset ${offset(letters.offset)}, `,
      `written ${duration(now - letters.oldest)} ago.`,
      replaying > 0 && ` A replay is under way for ${exact(replaying)}.`),
    letters.expiry && h("p", {}, letters.expiry),
    waiting > 0 && note("See their errors, then replay them after a fix, or discard them:"),
    waiting === 0 && atLeast && note(!failure && "None was found before the count ran out of time. ", "To count them all:"),
    (waiting > 0 || atLeast) && h("code", {}, letters.command));
}

function title({ count: waiting, atLeast }) {
  if (waiting === 0) return atLeast ? "Dead letters not counted" : "No dead letters waiting";
  return `${atLeast ? "At least " : ""}${count(waiting, "dead letter")} waiting`;
}
