// The group's waiting dead letters. They block nothing, so they do not count as problems.

import { h } from "./dom.js";
import { count, duration, exact, offset } from "./format.js";
import { note, section } from "./widgets.js";

// Returns nothing for a group without a dead-letter topic. now is the server's time.
export function lettersView(letters, now) {
  if (!letters?.hasTopic) return null;
  const { count: waiting, atLeast, replaying, failure } = letters;
  return section("letters", title(letters), null,
    waiting > 0 && h("p", {},
      `The oldest${atLeast ? " found" : ""} is ${letters.partition} offset ${offset(letters.offset)}, `,
      `written ${duration(now - letters.oldest)} ago.`,
      replaying > 0 && ` A replay is under way for ${exact(replaying)}.`),
    failure && note(`The count failed: ${failure}`),
    waiting > 0 && note("See their errors, then replay them after a fix, or discard them:"),
    waiting === 0 && atLeast && !failure && note("None was found before the count ran out of time. To count them all:"),
    (waiting > 0 || (atLeast && !failure)) && h("code", {}, letters.command));
}

function title({ count: waiting, atLeast }) {
  if (waiting === 0) return atLeast ? "Dead letters not counted" : "No dead letters waiting";
  return `${atLeast ? "At least " : ""}${count(waiting, "dead letter")} waiting`;
}
