// Formats numbers and times. Offsets and lags arrive as strings, because they can exceed 2^53.
// A negative or missing number is unknown.

export const UNKNOWN = "–";

const grouped = new Intl.NumberFormat("en");
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const timeOfDay = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });

export const timeZone = timeOfDay.resolvedOptions().timeZone;
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

export const exact = (n) => (n >= 0 ? grouped.format(BigInt(n)) : UNKNOWN);
export const short = (n) => (n >= 0 ? compact.format(n < 10 ? n : Math.round(n)) : UNKNOWN);
export const rate = (n) => (n >= 0 ? `${short(n)}/s` : UNKNOWN);
export const plural = (n, noun) => (Number(n) === 1 ? noun : `${noun}s`);
export const count = (n, noun) => `${exact(n)} ${plural(n, noun)}`;
export const clock = (ms) => timeOfDay.format(ms);
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const codeLabel = (code) => sentence(code.replace(/[-_]/g, " "));

// Has no separators, so that it can be pasted into a command.
export const offset = (n) => (n >= 0 ? n : UNKNOWN);

export const percent = (share) => (share >= 0 ? `${Number((100 * share).toPrecision(2))}%` : UNKNOWN);

export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return `${Math.round(seconds / 3600)} h`;
}

export const age = (ms) => (ms >= 0 ? duration(ms) : UNKNOWN);

export const partitionName = ({ topic, partition }) => `${topic}/${partition < 0 ? "*" : partition}`;
