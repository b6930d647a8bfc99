// Keeps the page's data fresh. While a view is drawn, it calls `live` for each data source that it needs. A source that
// no view used in the last draw is no longer polled.

const RETRY_MS = 2000;
/**
 * A costly source pauses for this many times its response time, for each costly source that there is. Together they thus
 * use less than 2 % of one of the node's processors, and a cheap one does not wait for the others.
 */
const PAUSE_FACTOR = 70;
const PAUSE_MS_MAX = 60_000;
/** A pause up to this length is too short to tell the user about. */
const UNNOTICED_MS = 2000;

const sources = new Map();
let needed = new Set();
let draw = () => {};
let isScheduled = false;
let isActive = false;
/**
 * The fastest response so far. It estimates the network's share of each response time, which puts no load on the node.
 */
let roundTripMs = Infinity;

/** Sets the function that draws the whole page. */
export function onDraw(callback) {
  draw = callback;
  redraw();
}

/** Schedules a redraw of the page. Several calls within one JavaScript task cause only one redraw. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    needed = new Set();
    draw();
    for (const [name, source] of sources) {
      if (needed.has(name)) continue;
      source.stop();
      sources.delete(name);
    }
  });
}

/**
 * Returns the data source `name`, with its `data` and `error`, and keeps it fresh for as long as a view uses it. After
 * an error, the old data is kept.
 *
 * `load(signal, isReload)` resolves to the data. The signal aborts when the result is no longer needed. `load` is
 * called again every `everyMs`, and immediately when `inputs` change.
 *
 * With `watch(data, changed)`, the source is reloaded only after `changed` is called. `watch` must return a function
 * that stops watching. An `isCostly` source is polled less often the longer its responses take. An `isManual` source is
 * loaded once, and after that only by its `reload` method.
 */
export function live(name, load, options = {}) {
  needed.add(name);
  if (!sources.has(name)) sources.set(name, new Source());
  const source = sources.get(name);
  const isOutdated = !source.load || source.options.inputs !== options.inputs;
  Object.assign(source, { load, options });
  if (isOutdated) source.refresh();
  return source;
}

/** Starts or stops the polling of all data sources. */
export function setActive(value) {
  if (value === isActive) return;
  isActive = value;
  refreshAll();
}

export function refreshAll() {
  for (const source of sources.values()) {
    if (!(source.options.isManual && source.wasAsked)) source.refresh();
  }
}

/** Discards all loaded data, for example because it belongs to the previous user. */
export function forgetAll() {
  for (const source of sources.values()) source.stop();
  sources.clear();
  redraw();
}

class Source {
  data = undefined;
  error = null;
  /** When `data` was received, in Unix milliseconds. */
  timeMs = 0;
  wasAsked = false;
  /** Whether the data is refreshed more rarely than a user would expect, or not at all, because loading it is costly. */
  isSlowed = false;
  /** The last three response times. Their minimum is used, because a single response can be slow by chance. */
  #tookMs = [0, 0, 0];
  #loading;
  #timer;
  #unwatch;

  async refresh(isReload = false) {
    this.stop();
    this.wasAsked = isActive;
    if (!isActive) return;
    this.#loading = new AbortController();
    const { signal } = this.#loading, beganMs = performance.now();
    let outcome;
    try {
      outcome = { data: await this.load(signal, isReload), error: null, timeMs: Date.now() };
    } catch (error) {
      if (!error.code) console.error(error);
      outcome = { error };
    }
    if (signal.aborted) return;
    Object.assign(this, outcome);
    const tookMs = performance.now() - beganMs;
    if (!this.error) {
      roundTripMs = Math.min(roundTripMs, tookMs);
      this.#tookMs = [...this.#tookMs.slice(1), tookMs];
    }
    if (!this.options.isManual) this.#schedule(tookMs);
    redraw();
  }

  /** Discards the data and loads it again, so that the view shows its loading state meanwhile. */
  reload() {
    Object.assign(this, { data: undefined, error: null });
    this.refresh(true);
    redraw();
  }

  stop() {
    this.#loading?.abort();
    clearTimeout(this.#timer);
    this.#unwatch?.();
    this.#unwatch = null;
  }

  #schedule(tookMs) {
    const { everyMs, isCostly, watch } = this.options;
    const after = (pauseMs) => (this.#timer = setTimeout(() => this.refresh(), pauseMs));
    if (this.error) {
      after(Math.max(Math.min(everyMs ?? RETRY_MS, RETRY_MS), isCostly ? tookMs : 0));
    } else if (watch) {
      // Stop watching at the first change, and reload once `everyMs` have passed. Even a key that changes a thousand
      // times a second then causes only one read per interval.
      const quietUntil = performance.now() + everyMs;
      this.#unwatch = watch(this.data, () => {
        this.stop();
        after(quietUntil - performance.now());
      });
    } else if (everyMs) {
      const pauseMs = Math.max(everyMs, isCostly ? this.#costlyPauseMs() : 0);
      this.isSlowed = pauseMs > Math.max(everyMs, UNNOTICED_MS);
      after(pauseMs);
    } else {
      this.isSlowed = Boolean(isCostly);
    }
  }

  #costlyPauseMs() {
    const costly = [...sources.values()].filter(({ options }) => options.isCostly && options.everyMs);
    return Math.min(PAUSE_FACTOR * costly.length * (Math.min(...this.#tookMs) - roundTripMs), PAUSE_MS_MAX);
  }
}
