// Polls the server and tracks how old the data is.

const POLL_INTERVAL = 2000;
const REQUEST_TIMEOUT = 15000;
const SLOW_RESPONSE = 7000; // the server responds sooner even if Kafka does not
const MAX_AGE = 9000;

const polls = new EventTarget();

export const pollNow = () => polls.dispatchEvent(new Event("due"));

// Resolves after the interval, or when pollNow is called.
function nextPoll() {
  return new Promise((resolve) => {
    const wake = () => {
      polls.removeEventListener("due", wake);
      resolve();
    };
    polls.addEventListener("due", wake);
    setTimeout(wake, POLL_INTERVAL);
  });
}

export class Feed {
  data = null; // the last good response
  error = ""; // why the last poll brought nothing new
  sampledAt = 0; // by this browser's clock, so that clock skew does not matter
  #url;
  #prepare;
  #text = "";
  #running = false;
  #askedAt = Infinity; // when the pending request was sent

  constructor(query, prepare = (data) => data) {
    // Not relative, because fetch refuses a URL that inherits a user name and password.
    this.#url = `${location.origin}${location.pathname}?${new URLSearchParams(query)}`;
    this.#prepare = prepare;
  }

  get age() {
    return Date.now() - this.sampledAt;
  }

  // The present time by the server's clock.
  get now() {
    return this.data.time + this.age;
  }

  // Data also grows old without a fault, while the view is frozen or hidden.
  get old() {
    return this.data !== null && this.age > MAX_AGE;
  }

  get stale() {
    return this.error !== "" || Date.now() - this.#askedAt > SLOW_RESPONSE;
  }

  // Polls whenever active() is true, and calls changed() if the data or the error is new. Further
  // calls do nothing.
  async run(active, changed) {
    if (this.#running) return;
    this.#running = true;
    for (;;) {
      const { data, error } = this;
      if (active()) await this.#poll();
      if (data !== this.data || error !== this.error) changed();
      await nextPoll();
    }
  }

  async #poll() {
    this.#askedAt = Date.now();
    try {
      this.error = await this.#read(await fetch(this.#url, { signal: AbortSignal.timeout(REQUEST_TIMEOUT) }));
    } catch {
      this.error = "The status server cannot be reached.";
    }
    this.#askedAt = Infinity;
  }

  // Takes the data from a response and returns its error, if any.
  async #read(response) {
    const age = response.headers.get("Marshal-Age");
    const error = decodeURIComponent(response.headers.get("Marshal-Error") ?? "");
    const text = await response.text();
    if (age === null) return error || `The status server sent no data (HTTP ${response.status}). Try reloading.`;
    if (text !== this.#text) this.data = this.#prepare(JSON.parse(text));
    this.#text = text;
    this.sampledAt = Date.now() - Number(age);
    return error;
  }
}
