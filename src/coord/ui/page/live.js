// Keeps the page's data fresh. A view says what it needs while it is drawn, and what no view needs is not asked for.

const RETRY_MS = 2000;
/** Costly sources wait this many times as long as all their answers take. So together they stay under 2 % of a processor. */
const PAUSE_FACTOR = 70;
const PAUSE_MS_MAX = 60_000;

const sources = new Map();
let needed = new Set();
let draw = () => {};
let isScheduled = false;
let isActive = false;
/** The quickest answer so far. That much of each answer's time is the network's, and costs the node nothing. */
let roundTripMs = Infinity;

/** Sets the function that draws the whole page. */
export function onDraw(callback) {
  draw = callback;
  redraw();
}

/** Draws the page again, once for all changes of this task. */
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
 * Returns `{data, error}` of a source, and keeps it fresh while a view asks for it. An error keeps the old data.
 *
 * `load(signal, isReload)` resolves to the data. The signal aborts when nobody waits for that any more.
 * `load` is called again every `everyMs`, at once when `inputs` change, and
 * when `watch(data, changed)` reports a change. That returns a function which stops it. An `isCostly` source is asked
 * the less often, the longer its answers take. An `isManual` source is asked once, and then only by its `reload`.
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

/** Starts or stops all asking. */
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

/** Forgets all data, such as that of the user before. */
export function forgetAll() {
  for (const source of sources.values()) source.stop();
  sources.clear();
  redraw();
}

class Source {
  data = undefined;
  error = null;
  /** When the data came, in Unix milliseconds. */
  timeMs = 0;
  wasAsked = false;
  /** The times of the last answers. The least counts, because one can be late by chance. */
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

  /** Drops the data and asks again, so that the view shows that it loads. */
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
      // The first change ends the watch. A key that changes a thousand times a second costs one read for each pause.
      const quietUntil = performance.now() + everyMs;
      this.#unwatch = watch(this.data, () => {
        this.stop();
        after(quietUntil - performance.now());
      });
    } else if (everyMs) {
      const allMs = [...sources.values()].reduce((sum, source) => sum + source.#costMs(), 0);
      after(Math.max(everyMs, isCostly ? Math.min(PAUSE_FACTOR * allMs, PAUSE_MS_MAX) : 0));
    }
  }

  #costMs() {
    const { isCostly, everyMs } = this.options;
    return isCostly && everyMs ? Math.max(0, Math.min(...this.#tookMs) - roundTripMs) : 0;
  }
}
