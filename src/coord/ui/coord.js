// A client of coord for web pages. docs/reference/coord-js.md describes it.

import { Connection, CoordError } from "./connection.js";

export { CoordError };

const PUT = 1, DELETE = 2, TXN = 3, RANGE = 20;
const WATCH_CREATE = 30, WATCH_CANCEL = 31, AUTH_STATUS = 60, AUTHENTICATE = 61;
const EVENTS = 0, PROGRESS = 1, CANCELED = 2;
const TARGETS = ["version", "createRevision", "modRevision", "value", "lease"];
const RELATIONS = ["=", ">", "<", "!="];
const PAUSE_MS_MIN = 100, PAUSE_MS_MAX = 2000;
/**
 * While there are watches, a dummy request is sent at this interval. Browsers do not expose WebSocket pings, so a watch
 * would otherwise wait forever on a dead connection.
 */
const PROBE_INTERVAL_MS = 5000;
const NOTHING = new Uint8Array();

/** Returns a client, which connects in the background. */
export function connect(options) {
  return new Client(options);
}

/** Encodes a string as UTF-8. A Uint8Array is returned unchanged. */
export function bytes(data) {
  if (typeof data === "string") return new TextEncoder().encode(data);
  if (data instanceof Uint8Array) return data;
  throw new TypeError(`keys and values must be strings or Uint8Arrays, not ${typeof data}`);
}

/** Returns bytes as a string. Throws a TypeError if they are not UTF-8. */
export function text(data) {
  return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data);
}

/** Returns a condition for `txn`, such as `compare("a", "modRevision", "=", 7)`. */
export function compare(key, target, relation, operand) {
  if (!TARGETS.includes(target)) throw new TypeError(`the target of a comparison must be one of ${TARGETS.join(", ")}, not ${target}`);
  if (!RELATIONS.includes(relation)) throw new TypeError(`the operator of a comparison must be one of ${RELATIONS.join(" ")}, not ${relation}`);
  return [TARGETS.indexOf(target), RELATIONS.indexOf(relation), bytes(key), target === "value" ? bytes(operand) : operand];
}

/** The operations of a transaction. */
export const op = {
  put(key, value, { lease = 0, keepLease = false, ...unknown } = {}) {
    refuse(unknown);
    return [PUT, [bytes(key), bytes(value), lease, false, false, keepLease]];
  },
  delete(key, { prefix = false, ...unknown } = {}) {
    refuse(unknown);
    return [DELETE, interval(key, prefix)];
  },
  range(key, { prefix = false, limit = 0, revision = 0, serializable = false, keysOnly = false, ...unknown } = {}) {
    refuse(unknown);
    return [RANGE, [...interval(key, prefix), limit, revision, 0, 0, serializable, keysOnly]];
  },
};

class Client {
  /** "connecting", "connected", "disconnected" or "closed". */
  state = "connecting";
  /** Why the last connection ended, or why the client is closed. */
  reason = "";
  /**
   * The node that the client is, or was last, connected to: `{name, member, cluster, version, maxRequestBytes,
   * maxTxnOps}`.
   */
  node = null;
  #options;
  #login;
  #connection = null;
  #waiting = new Set();
  /** The active watches, by the watch id that the node knows them under. */
  #watches = new Map();
  #lastWatchId = 0;
  #probe;

  constructor({ endpoints, name = "web page", timeoutMs = 5000, user, password, token, onState, ...unknown } = {}) {
    refuse(unknown);
    const urls = [endpoints ?? ownNode()].flat().map(socketUrl);
    if (!urls.length) throw new TypeError("endpoints is empty: give the URL of at least one node");
    this.#options = { name, timeoutMs, onState, hasChoice: urls.length > 1 };
    this.#login = user ? { user, password, token } : null;
    this.#probe = setInterval(() => this.#watches.size && this.request(AUTH_STATUS).catch(ignore), PROBE_INTERVAL_MS);
    this.#stayConnected(urls);
  }

  /** The user who is logged in, or "". */
  get user() {
    return this.#login?.user ?? "";
  }

  /** Logs in, now and after each reconnect. Resolves to a token, which `connect` accepts in place of the password. */
  async login(user, password) {
    const { result } = await this.request(AUTHENTICATE, [user, password]);
    this.#login = { user, password };
    return result;
  }

  /** Resolves to the key-value pair of `key`, or to null if the key does not exist. */
  async get(key, options) {
    return (await this.range(key, options)).pairs[0] ?? null;
  }

  /** Resolves to `{pairs, more, count, revision}`. */
  async range(key, options) {
    const { revision, result } = await this.#call("request", ...op.range(key, options), { repeats: true });
    return { ...RESULTS[RANGE](result), revision };
  }

  /** Resolves to the revision of the write. */
  async put(key, value, options) {
    return (await this.#call("write", ...op.put(key, value, options))).revision;
  }

  /** Resolves to the number of deleted keys. */
  async delete(key, options) {
    return (await this.#call("write", ...op.delete(key, options))).result[0];
  }

  /** Does `success` if all of `compares` hold, else `failure`. Resolves to `{succeeded, results, revision}`. */
  async txn({ compares = [], success = [], failure = [], ...unknown }) {
    refuse(unknown);
    const { revision, result } = await this.#call("write", TXN, [compares, success, failure]);
    return { succeeded: result[0], results: result[1].map(([code, , one]) => RESULTS[code](one)), revision };
  }

  /** Sends any request of coord.cddl other than a write, without retries. Resolves to `{revision, result}`. */
  request(method, args = [], { timeoutMs, signal } = {}) {
    return this.#call("request", method, args, { timeoutMs, signal });
  }

  /**
   * Calls `onEvents(events, revision)` once for each revision that changes the key, and `onRetry(error)` each time the
   * node cannot serve the watch for now. Returns `{cancel()}`.
   */
  watch(key, { prefix = false, startRevision = 0, onEvents, onRetry, onError = report, ...unknown }) {
    refuse(unknown);
    if (typeof onEvents !== "function") throw new TypeError("a watch needs the function onEvents");
    if (this.state === "closed") throw new CoordError("Canceled", this.reason);
    const watch = { keys: interval(key, prefix), next: startRevision, onEvents, onRetry, onError };
    this.#startWatch(watch);
    return { cancel: () => this.#stopWatch(watch) };
  }

  close(reason = "the client is closed") {
    if (this.state === "closed") return;
    clearInterval(this.#probe);
    this.#watches.clear();
    this.#setState("closed", reason);
    this.#connection?.close(reason);
  }

  // ---- connections

  async #stayConnected(urls) {
    for (let attempt = 0, pauseMs = PAUSE_MS_MIN; this.state !== "closed"; attempt++) {
      const connection = (this.#connection = new Connection(urls[attempt % urls.length], this.#options.name));
      if ((await connection.opened) && (await this.#prepare(connection))) {
        pauseMs = PAUSE_MS_MIN;
        this.node = connection.node;
        connection.onNotification = (notification) => this.#notify(notification);
        this.state = "connected";
        for (const watch of [...this.#watches.values()]) this.#startWatch(watch);
        this.#setState("connected", "");
      }
      const reason = await connection.ended;
      if (this.state === "closed") return;
      this.#setState("disconnected", reason);
      await sleep(pauseMs * (0.5 + Math.random() / 2));
      pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX);
    }
  }

  /**
   * Checks that the node belongs to the same cluster as before, and logs in. Resolves to true if the connection is
   * usable.
   */
  async #prepare(connection) {
    const known = this.node?.cluster, found = connection.node.cluster;
    if (known && !found) connection.close("the node has not joined a cluster yet");
    if (known && found && known !== found) {
      // Another cluster's revisions are unrelated to those seen so far. So no watch may resume, and no write that
      // compares revisions may be sent.
      const error = new CoordError("FailedPrecondition", "the node belongs to another cluster now");
      for (const watch of [...this.#watches.values()]) this.#endWatch(watch, error);
      this.close(error.message);
    }
    if (this.#login && connection.isUsable) {
      const { user, password, token } = this.#login;
      try {
        await connection.request(AUTHENTICATE, token ? [user, "", token] : [user, password], this.#options.timeoutMs);
      } catch (error) {
        // After a temporary error, reconnect and try again. Otherwise forget the credentials, because retrying a wrong
        // password would get the user locked out.
        if (error.code === "Unavailable" || error.code === "ResourceExhausted") connection.close(error.message);
        else this.#login = null;
      }
    }
    return connection.isUsable;
  }

  #setState(state, reason) {
    this.state = state;
    this.reason = reason;
    for (const wake of this.#waiting) wake();
    guarded(this.#options.onState, state, reason);
  }

  /**
   * Waits for a connection, and sends a call. If the connection breaks, the call is retried only if `repeats` is set.
   */
  async #call(kind, code, args, { timeoutMs = this.#options.timeoutMs, repeats = false, signal } = {}) {
    const deadline = performance.now() + timeoutMs;
    for (let leftMs = timeoutMs; leftMs > 0; leftMs = Math.ceil(deadline - performance.now())) {
      if (this.state === "closed") throw new CoordError("Canceled", this.reason);
      if (signal?.aborted) throw new CoordError("Canceled", "request canceled");
      const connection = this.#connection;
      if (this.state !== "connected" || !connection.isUsable) {
        await this.#nextState(leftMs);
        continue;
      }
      try {
        return await connection[kind](code, args, leftMs, signal);
      } catch (error) {
        if (!repeats || error.code !== "Unavailable" || connection.isUsable) throw error;
      }
    }
    throw new CoordError("Unavailable", "there is no connection to a node");
  }

  #nextState(timeoutMs) {
    return new Promise((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        this.#waiting.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, timeoutMs);
      this.#waiting.add(wake);
    });
  }

  // ---- watches

  /**
   * Creates or recreates a watch on the node. It gets a new id, so that late notifications for its old id are ignored.
   */
  async #startWatch(watch) {
    this.#watches.delete(watch.id);
    const id = (watch.id = ++this.#lastWatchId);
    this.#watches.set(id, watch);
    watch.events = [];
    watch.isCreated = false;
    if (this.state !== "connected") return;
    try {
      const args = [...watch.keys, watch.next, id, false, false, true, false, true];
      const { result } = await this.#connection.request(WATCH_CREATE, args, this.#options.timeoutMs);
      watch.next ||= result[1];
      watch.isCreated = watch.id === id;
    } catch (error) {
      if (this.#watches.get(id) !== watch) return;
      if (error.code === "Unavailable") this.#retryWatch(watch, error);
      else this.#endWatch(watch, error);
    }
  }

  async #retryWatch(watch, error) {
    const id = watch.id;
    watch.isCreated = false;
    // Reconnect, because another node may have a leader. With only one endpoint, reconnecting would not help.
    if (this.#options.hasChoice) this.#connection.close("the node cannot serve a watch");
    guarded(watch.onRetry, error);
    await sleep(PAUSE_MS_MAX / 2);
    if (this.#watches.has(id)) this.#startWatch(watch);
  }

  #stopWatch(watch) {
    if (!this.#watches.delete(watch.id) || this.state !== "connected") return;
    this.#connection.request(WATCH_CANCEL, [watch.id], this.#options.timeoutMs).catch(ignore);
  }

  #endWatch(watch, error) {
    this.#watches.delete(watch.id);
    guarded(watch.onError, error);
  }

  #notify([kind, ids, revision, detail, isFragment]) {
    for (const id of ids.length ? ids : [...this.#watches.keys()]) {
      const watch = this.#watches.get(id);
      if (!watch) continue;
      if (kind === EVENTS) {
        for (const event of detail) watch.events.push(eventOf(event));
        if (isFragment) continue;
        watch.next = revision + 1;
        guarded(watch.onEvents, watch.events.splice(0), revision);
      } else if (kind === PROGRESS && watch.isCreated) {
        // A progress notification for all watches does not apply to a watch that the node has not created yet, hence
        // the check of `isCreated`.
        watch.next = Math.max(watch.next, revision + 1);
      } else if (kind === CANCELED && revision > 0) {
        this.#endWatch(watch, new CoordError("OutOfRange", "the revision is compacted", ["Compacted", revision]));
      } else if (kind === CANCELED) {
        const error = new CoordError("Aborted", detail);
        if (error.refusal === "NoLeader" || error.refusal === "ServerStopped") this.#retryWatch(watch, error);
        else this.#endWatch(watch, error);
      }
    }
  }
}

const RESULTS = {
  [PUT]: () => ({}),
  [DELETE]: ([deleted]) => ({ deleted }),
  [RANGE]: ([pairs, more, count]) => ({ pairs: pairs.map(pairOf), more, count }),
};

function pairOf([key, createRevision, modRevision, version, lease, value]) {
  return { key, value, createRevision, modRevision, version, lease: BigInt(lease) };
}

function eventOf([type, pair, previous]) {
  return { type: type ? "delete" : "put", pair: pairOf(pair), previous: previous ? pairOf(previous) : null };
}

/**
 * Returns `[key, rangeEnd]` for a key or a prefix. A zero byte means the first key as a start, and no limit as an end.
 */
function interval(key, isPrefix) {
  const start = bytes(key);
  if (!isPrefix) return [start, NOTHING];
  // Copy with `Uint8Array.from`, because `slice` does not copy if the key is a Node.js Buffer.
  const end = Uint8Array.from(start.subarray(0, start.findLastIndex((byte) => byte < 255) + 1));
  if (end.length) end[end.length - 1]++;
  return [start.length ? start : Uint8Array.of(0), end.length ? end : Uint8Array.of(0)];
}

/** Returns the URL of the node that served this script, including any path that a proxy has put in front of `ui/`. */
function ownNode() {
  const url = new URL(import.meta.url);
  return url.pathname.endsWith("/ui/coord.js") ? new URL(".", url).href : url.origin;
}

function socketUrl(endpoint) {
  const url = new URL(endpoint.includes("://") ? endpoint : `http://${endpoint}`);
  return `${/^(https|wss):$/.test(url.protocol) ? "wss" : "ws"}://${url.host}${url.pathname.replace(/(\/ui)?\/?$/, "/")}`;
}

/**
 * Throws if there are unknown options. Ignoring a misspelled `compares`, for example, would make a transaction
 * unconditional.
 */
function refuse(options) {
  const [name] = Object.keys(options);
  if (name) throw new TypeError(`there is no option ${name}`);
}

/** Calls a user's callback and only logs its exception, so that other watches still get their events. */
function guarded(callback, ...args) {
  try {
    callback?.(...args);
  } catch (error) {
    report(error);
  }
}

function report(error) {
  console.error(error);
}

function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

function ignore() {}
