// One WebSocket connection to one node. It sends requests and matches their replies. docs/reference/protocol.md defines the
// messages.

import { decode, encode } from "./cbor.js";

const HELLO = 0, REQUESTS = 1, WRITES = 2;
const CANCEL = 40;
const REPLIES = 1, NOTIFICATIONS = 2, GOODBYE = 3;
const HANDSHAKE_TIMEOUT_MS = 5000;
/**
 * A healthy node replies within a request's timeout. If a reply is this much later, the node is assumed to be paused or
 * unreachable, and the connection is closed.
 */
const LATE_MS = 1000;

/** Errors that have no code of their own in the protocol, and are recognized by the start of their message. */
const REFUSALS = {
  NoLogin: "etcdserver: user name is empty",
  WrongPassword: "etcdserver: authentication failed",
  NoLeader: "etcdserver: no leader",
  ServerStopped: "etcdserver: server stopped",
};

/**
 * An error from a node or from this client. `code` is the name of the gRPC status, and `kind` a more specific cause, if
 * there is one. `refusal` is the key of `REFUSALS` that matches the message, or "".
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
  /** The facts about the node from its hello message. They are set once `opened` has resolved to true. */
  node = null;
  /** True from the node's hello until the node announces its shutdown or the connection ends. */
  isUsable = false;
  /** A promise that resolves to true when the node's hello arrives, or to false if the connection ends first. */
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

  /** Sends any request other than a write. Resolves to `{revision, result}`. Aborting `signal` cancels the request. */
  request(method, args, timeoutMs, signal) {
    const reply = this.#send((id) => [REQUESTS, [[id, method, timeoutMs, args]]], timeoutMs), sent = this.#lastId;
    if (!signal) return reply;
    const cancel = () => this.#open.has(sent) && this.#socket.send(encode([REQUESTS, [[++this.#lastId, CANCEL, 0, [sent]]]]));
    signal.addEventListener("abort", cancel);
    return reply.finally(() => signal.removeEventListener("abort", cancel));
  }

  /**
   * Sends a write. It has no sequence number by which the node could detect a duplicate, so it must never be retried.
   */
  write(op, args, timeoutMs) {
    return this.#send((id) => [WRITES, 0, 0, [[id, timeoutMs]], encode([[0, op, null, args]])], timeoutMs);
  }

  close(reason) {
    this.isUsable = false;
    this.#socket.onopen = this.#socket.onmessage = this.#socket.onclose = null;
    this.#socket.close();
    const error = new CoordError("Unavailable", `${reason}: the request may or may not have been applied`, ["OutcomeUnknown"]);
    for (const id of this.#open.keys()) this.#take(id).reject(error);
    this.#onOpened(false);
    this.#onEnded(reason);
  }

  #send(message, timeoutMs) {
    return new Promise((resolve, reject) => {
      const id = ++this.#lastId;
      const bytes = encode(message(id));
      if (!this.isUsable) throw new CoordError("Unavailable", "there is no connection to the node");
      // Reject an oversized request here. The node would close the connection, and the caller would then be told that
      // the outcome is unknown.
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
        // An error with id 0 means that the node could not parse a request. It is not known which, so close the
        // connection.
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
