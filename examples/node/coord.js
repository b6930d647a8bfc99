// A client of coord.v1 with a fenced lock. docs/reference/protocol.md explains each step, and docs/languages.md shows its use.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { encode } from "cborg";
import { parse } from "smol-toml";
import { Connection, failure } from "./connection.js";

const Op = { PUT: 1, DELETE: 2, GRANT: 5, REVOKE: 6, REGISTER: 7 };
const Method = { RANGE: 20, KEEP_ALIVE: 24, WATCH: 30, WATCH_CANCEL: 31, LOCK_WAIT: 33, AUTHENTICATE: 61 };
const State = { OWNED: 0, QUEUED: 1 };
const EMPTY = Buffer.alloc(0);
const TTL_S = 10;
const ATTEMPT_MS = 1500; // leaves a renewal the time to try other nodes
const CALL_MS = 10_000;
const PAUSE_MS = 100;

const request = (method, args) => (id, timeoutMs) => [1, [[id, method, timeoutMs, args]]];
const guardOf = (lock) => (lock === undefined ? null : [lock.key, lock.token]);
const isQueued = ([state]) => state === State.QUEUED;
const lockLost = (why) => failure("LockLost", `the lock is lost: ${why}`);

export class Client {
  #profile;
  #cluster;
  #connection;
  #dialing;
  #dials = 0;
  #registering;
  #closed = new AbortController();

  /** Take the path of a profile from `coord user add --save-profile`. The first call connects. */
  constructor(path) {
    if (!path) throw new TypeError("a client needs the path of a profile: set COORD_PROFILE");
    this.#profile = parse(readFileSync(path, "utf8"));
  }

  /** Return the value as a Buffer, or undefined. */
  async get(key) {
    const { result: [[found]] } = await this.#call(request(Method.RANGE, [this.#key(key)]));
    return found && Buffer.from(found[5]);
  }

  /** With a lock, this throws and changes nothing unless that is still held. So does `delete`. */
  async put(key, value, lock) {
    await this.#write(Op.PUT, [this.#key(key), Buffer.from(value)], guardOf(lock));
  }

  async delete(key, lock) {
    await this.#write(Op.DELETE, [this.#key(key)], guardOf(lock));
  }

  /** Run `work({ key, token, signal })` under a lock. The signal aborts when the lock is lost. */
  async lock(name, { waitMs = 60_000 }, work) {
    // setTimeout would fire at once for any other value.
    if (!(waitMs > 0 && waitMs < 2 ** 31)) throw new RangeError(`waitMs must be above 0 and below 2 ** 31, not ${waitMs}`);
    const ended = new AbortController();
    const { signal } = ended;
    const end = (error) => ended.abort(error);
    const sentAt = performance.now();
    // Each call has its own lease, and so its own key. Calls of one program then exclude each other too.
    const { result: [lease] } = await this.#write(Op.GRANT, [TTL_S]);
    const key = this.#key(`${name}/${lease.toString(16)}`);
    const timer = setTimeout(end, waitMs, failure("LockTimeout", `the lock ${name} was not free within ${waitMs} ms`));
    try {
      this.#renew(lease, sentAt, signal, end).catch(end);
      const token = await Promise.race([this.#acquire(key, lease), once(signal, "abort")]);
      clearTimeout(timer);
      signal.throwIfAborted();
      this.#watch(key, token, lease, signal).catch(end);
      const result = await work({ key, token, signal });
      signal.throwIfAborted();
      return result;
    } catch (error) {
      throw error?.name === "AbortError" && signal.aborted ? signal.reason : error;
    } finally {
      clearTimeout(timer);
      end();
      // This deletes the key, and a put that is still on its way fails. If the revoke fails, the lease soon expires.
      await this.#write(Op.REVOKE, [lease]).catch(() => {});
    }
  }

  close() {
    this.#closed.abort(new Error("the client is closed"));
    this.#connection?.close("the client is closed");
  }

  #key(name) {
    return Buffer.from((this.#profile.namespace ?? "") + name);
  }

  async #acquire(key, lease) {
    let reply = await this.#write(Op.PUT, [key, EMPTY, lease], null, [0, 0, 1, false]);
    const [, token] = reply.result;
    while (reply.next) {
      reply = await reply.next;
      if (reply.error) reply = await this.#call(request(Method.LOCK_WAIT, [key, token, 0, 1]), isQueued);
    }
    if (reply.result[0] !== State.OWNED) throw lockLost("its key was deleted during the wait");
    return token;
  }

  async #renew(lease, sentAt, signal, end) {
    const untilMs = (shareOfTtl) => Math.max(sentAt + shareOfTtl * TTL_S * 1000 - performance.now(), 0);
    for (;;) {
      const deadline = setTimeout(end, untilMs(0.9), lockLost("its lease was not renewed in time"));
      try {
        await sleep(untilMs(1 / 3), null, { signal });
        sentAt = performance.now();
        const { result: [renewed] } = await this.#call(request(Method.KEEP_ALIVE, [[lease]]));
        if (!renewed?.[1]) throw lockLost("its lease has ended");
      } finally {
        clearTimeout(deadline);
      }
    }
  }

  async #watch(key, token, lease, signal) {
    // An event, a compaction and a broken connection all lead back to this read.
    while (!signal.aborted) {
      const { revision, result: [[own]] } = await this.#call(request(Method.RANGE, [key]));
      if (own?.[1] !== token) throw lockLost("its key was deleted");
      // Only a cluster below version 6 allows such a put.
      if (own[4] !== lease) throw lockLost("somebody has put its key without its lease");
      const watch = (id, timeoutMs) => request(Method.WATCH, [key, EMPTY, BigInt(revision) + 1n, id])(id, timeoutMs);
      const { result: [id], next, connection } = await this.#call(watch, () => true);
      await next;
      connection.ask(request(Method.WATCH_CANCEL, [id]), ATTEMPT_MS).catch(() => {});
    }
  }

  async #write(op, args, guard = null, putWait = null) {
    const registering = (this.#registering ??= this.#register());
    const writer = await registering;
    const number = ++writer.lastNumber;
    const body = encode([[number, op, guard, args]]);
    let attempts = 0;
    const build = (id, timeoutMs) => {
      attempts++;
      const [low] = writer.open; // a Set keeps the order of insertion
      return [2, writer.id, low, [[id, timeoutMs]], body, ...(putWait ? [[putWait]] : [])];
    };
    writer.open.add(number);
    try {
      return await this.#call(build, putWait && isQueued);
    } catch (error) {
      const outcome = error.details?.[0];
      if (outcome === "ClientExpired") {
        if (this.#registering === registering) this.#registering = undefined;
        if (attempts === 1) return await this.#write(op, args, guard, putWait);
      }
      const isRefused = error.code && error.code !== "Unavailable";
      const isFinal = error.revision > 0 && !/^(ClientExpired|Sequence)/.test(outcome);
      if (attempts === 0 || (isRefused && (attempts === 1 || isFinal))) throw error;
      throw failure("OutcomeUnknown", `the write may have been applied: ${error.message}`);
    } finally {
      writer.open.delete(number);
    }
  }

  async #register() {
    try {
      const { result } = await this.#call((id, timeoutMs) => [2, 0, 0, [[id, timeoutMs]], encode([[0, Op.REGISTER, null, []]])]);
      return { id: result, lastNumber: 0, open: new Set() };
    } catch (error) {
      this.#registering = undefined;
      throw error;
    }
  }

  /** Send a message to one node after the other, until one can answer. */
  async #call(build, hasNext) {
    const deadline = performance.now() + CALL_MS;
    for (;;) {
      this.#closed.signal.throwIfAborted();
      if (!this.#connection || this.#connection.ended) this.#dial();
      const connection = this.#connection;
      try {
        await this.#dialing;
        return await connection.ask(build, ATTEMPT_MS, hasNext);
      } catch (error) {
        if (error.code !== "Unavailable") throw error;
        connection.close(error.message); // the node may be cut off from the others
        if (performance.now() > deadline) throw error;
        await sleep(PAUSE_MS);
      }
    }
  }

  #dial() {
    const { endpoints, cacert } = this.#profile;
    const address = endpoints[this.#dials++ % endpoints.length];
    const connection = new Connection(address.replace(/^http/, "ws"), cacert, ATTEMPT_MS);
    this.#connection = connection;
    this.#dialing = this.#logIn(connection);
    this.#dialing.catch((error) => connection.close(error.message));
  }

  async #logIn(connection) {
    const { result: hello, error } = await connection.hello;
    if (error) throw error;
    this.#cluster ||= hello[2];
    if (!this.#cluster) throw failure("Unavailable", "the node has no cluster yet");
    connection.send([0, 1, `node/${process.pid}`, this.#cluster]);
    const { user, password } = this.#profile;
    if (user) await connection.ask(request(Method.AUTHENTICATE, [user, password]), 2 * ATTEMPT_MS);
  }
}
