// One WebSocket to one node: requests, their replies, and the end of it. docs/protocol.md has the messages.

import { decode, encode } from "./cbor.js";

const HELLO = 0, REQUESTS = 1, WRITES = 2;
const CANCEL = 40;
const REPLIES = 1, NOTIFICATIONS = 2, GOODBYE = 3;
const HANDSHAKE_TIMEOUT_MS = 5000;
/** A node answers within a request's timeout. One that is later by this much is paused or cut off. */
const LATE_MS = 1000;

/** The refusals that the wire tells apart only by how their texts begin. */
const REFUSALS = {
  NoLogin: "etcdserver: user name is empty",
  WrongPassword: "etcdserver: authentication failed",
  NoLeader: "etcdserver: no leader",
  ServerStopped: "etcdserver: server stopped",
};

/**
 * An error of a node or of the client. `code` is gRPC's name, and `kind` the more exact outcome, if there is one.
 * `refusal` is a name of `REFUSALS`, or empty.
 */
export class CoordError extends Error {
  constructor(code, message, details = []) {
    super(message);
    this.name = "CoordError";
    this.code = code;
    this.kind = details[0] ?? "";
    this.refusal = Object.keys(REFUSALS).find((name) => this.message.startsWith(REFUSALS[name])) ?? "";
    this.details = details;
  }
}

export class Connection {
  /** The node's hello, once `opened` has resolved. */
  node = null;
  /** False before the hello, after the node has announced its shutdown, and after the end. */
  isUsable = false;
  /** Resolves to true at the hello, or to false if none comes. */
  opened;
  /** Resolves to the reason when the connection has ended. */
  ended;
  onNotification = () => {};
  #socket;
  #open = new Map();
  #lastId = 0;
  #onOpened;
  #onEnded;

  constructor(url, name) {
    this.opened = new Promise((resolve) => (this.#onOpened = resolve));
    this.ended = new Promise((resolve) => (this.#onEnded = resolve));
    const socket = (this.#socket = new WebSocket(url, "coord.v1"));
    socket.binaryType = "arraybuffer";
    socket.onopen = () => socket.send(encode([HELLO, 1, name]));
    socket.onmessage = (event) => this.#receive(decode(new Uint8Array(event.data)));
    socket.onclose = (event) => this.close(event.reason || (this.node ? "the connection broke" : "no connection"));
    const timer = setTimeout(() => this.close("the node does not answer"), HANDSHAKE_TIMEOUT_MS);
    this.opened.then(() => clearTimeout(timer));
  }

  /** Sends a request that is no write. Resolves to `{revision, result}`. */
  request(method, args, timeoutMs, signal) {
    const reply = this.#send((id) => [REQUESTS, [[id, method, timeoutMs, args]]], timeoutMs), sent = this.#lastId;
    if (!signal) return reply;
    const cancel = () => this.#open.has(sent) && this.#socket.send(encode([REQUESTS, [[++this.#lastId, CANCEL, 0, [sent]]]]));
    signal.addEventListener("abort", cancel);
    return reply.finally(() => signal.removeEventListener("abort", cancel));
  }

  /** Sends a write, without a sequence number. So it must never be sent again. */
  write(op, args, timeoutMs) {
    return this.#send((id) => [WRITES, 0, 0, [[id, timeoutMs]], encode([[0, op, null, args]])], timeoutMs);
  }

  close(reason) {
    this.isUsable = false;
    this.#socket.onopen = this.#socket.onmessage = this.#socket.onclose = null;
    this.#socket.close();
    const error = new CoordError("Unavailable", `${reason}: the request may or may not be done`, ["OutcomeUnknown"]);
    for (const id of this.#open.keys()) this.#take(id).reject(error);
    this.#onOpened(false);
    this.#onEnded(reason);
  }

  #send(message, timeoutMs) {
    return new Promise((resolve, reject) => {
      const id = ++this.#lastId;
      const bytes = encode(message(id));
      if (!this.isUsable) throw new CoordError("Unavailable", "there is no connection to the node");
      // A node closes the connection for a message that is far too large, and the outcome would seem unknown.
      if (bytes.length > this.node.maxRequestBytes + 1024) throw new CoordError("InvalidArgument", "request is too large");
      const timer = setTimeout(() => this.close("the node does not answer"), timeoutMs + LATE_MS);
      this.#open.set(id, { resolve, reject, timer });
      this.#socket.send(bytes);
    });
  }

  #take(id) {
    const call = this.#open.get(id);
    this.#open.delete(id);
    clearTimeout(call?.timer);
    return call;
  }

  #receive([kind, ...items]) {
    if (kind === HELLO) {
      const [, cluster, member, name, version, maxRequestBytes, maxTxnOps] = items;
      this.node = { cluster: BigInt(cluster), member: BigInt(member), name, version, maxRequestBytes, maxTxnOps };
      this.isUsable = true;
      this.#onOpened(true);
    } else if (kind === REPLIES) {
      for (const [id, revision, result, error] of items[4]) {
        // Id 0 does not say which request the node could not read.
        if (id === 0 && error) this.close(error[1]);
        else if (error) this.#take(id)?.reject(new CoordError(...error));
        else this.#take(id)?.resolve({ revision, result });
      }
    } else if (kind === NOTIFICATIONS) {
      for (const notification of items[4]) this.onNotification(notification);
    } else if (kind === GOODBYE) {
      this.isUsable = false;
    }
  }
}
