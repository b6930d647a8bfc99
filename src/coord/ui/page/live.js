// Keeps the page's data fresh. A view says what it needs while it is drawn, and what no view needs is not asked for.

const RETRY_MS = 2000;
/** A source waits this many times as long as its last answer took. So a costly question is asked less often. */
const PAUSE_FACTOR = 20;
const PAUSE_MS_MAX = 60_000;

const sources = new Map();
let needed = new Set();
let draw = () => {};
let isScheduled = false;
let isActive = false;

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
 * `load(isWanted)` resolves to the data. It is called again every `everyMs`, at once when `inputs` change, and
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
  #round = 0;
  #timer;
  #unwatch;

  async refresh() {
    this.stop();
    this.wasAsked = isActive;
    if (!isActive) return;
    const round = this.#round, beganMs = performance.now();
    const isWanted = () => round === this.#round;
    let outcome;
    try {
      outcome = { data: await this.load(isWanted), error: null, timeMs: Date.now() };
    } catch (error) {
      if (!error.code) console.error(error);
      outcome = { error };
    }
    if (!isWanted()) return;
    Object.assign(this, outcome);
    if (!this.options.isManual) this.#schedule(performance.now() - beganMs);
    redraw();
  }

  /** Drops the data and asks again, so that the view shows that it loads. */
  reload() {
    Object.assign(this, { data: undefined, error: null });
    this.refresh();
    redraw();
  }

  stop() {
    this.#round++;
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
      after(Math.max(everyMs, isCostly ? Math.min(PAUSE_FACTOR * tookMs, PAUSE_MS_MAX) : 0));
    }
  }
}
