// One visit to a screen: its place in the URL, and the requests that end when the user leaves.
import { request } from "./api.js";
import { href } from "./dom.js";

const POLL_MS = 2000;
const MAX_DUTY_CYCLE = 0.2; // a slow request is followed by a longer pause
const MAX_PAUSE_MS = 20000;
const banner = document.getElementById("error");

export function showError(error) {
  if (error?.name === "AbortError") return;
  banner.hidden = !error;
  banner.textContent = error?.message ?? error ?? "";
}

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

export class Route {
  #controller = new AbortController();
  #polls = [];

  // `hash` has the form #screen/name/tab?parameters. `about` describes the console.
  constructor(about, hash) {
    const [path, ...query] = hash.slice(1).split("?");
    this.about = about;
    this.path = path
      .split("/")
      .map(decode)
      .filter((part, index) => part || !index);
    this.params = new URLSearchParams(query.join("?"));
    this.signal = this.#controller.signal;
    document.addEventListener("visibilitychange", () => this.refresh(), { signal: this.signal });
  }

  leave() {
    this.#controller.abort();
    showError(null);
  }

  // Opens another screen, unless the user has left this one while a request was running.
  go(path) {
    if (!this.signal.aborted) location.hash = href(path);
  }

  get(name, otherwise = "") {
    return this.params.get(name) ?? otherwise;
  }

  // Stores parameters in the URL, so that they survive a reload. An array is repeated, and an empty value is removed.
  set(values) {
    for (const [name, value] of Object.entries(values)) {
      this.params.delete(name);
      for (const item of [value].flat()) {
        if (item) this.params.append(name, item);
      }
    }

    if (this.signal.aborted) return;
    const query = this.params.size ? `?${this.params}` : "";
    history.replaceState(null, "", href(this.path) + query);
  }

  // Draws the response of a request now, and again periodically while the page is visible, unless `repeats` is false.
  // `args` returns its arguments. Returns a function that requests it again at once.
  poll(name, args, draw, { repeats = true, onError = showError } = {}) {
    let timer = null;
    let latestRequest = 0; // The responses to earlier requests are ignored.
    let lastErrorMessage = null;

    const load = async () => {
      clearTimeout(timer);
      if (this.signal.aborted || (document.hidden && latestRequest > 0)) return;

      const started = performance.now();
      latestRequest += 1;
      const thisRequest = latestRequest;
      try {
        const result = await request(name, args(), this.signal);
        if (thisRequest !== latestRequest) return;
        if (banner.textContent === lastErrorMessage) showError(null);
        draw(result);
      } catch (error) {
        if (thisRequest !== latestRequest || this.signal.aborted) return;
        lastErrorMessage = error.message;
        onError(error);
      }

      if (repeats) {
        const pauseMs = Math.max(POLL_MS, (performance.now() - started) / MAX_DUTY_CYCLE);
        timer = setTimeout(load, Math.min(MAX_PAUSE_MS, pauseMs));
      }
    };

    this.#polls.push(load);
    load();
    return load;
  }

  // Repeats all polls now, as after a change.
  refresh() {
    for (const load of this.#polls) load();
  }
}
