// One WebSocket to one node. It matches replies to requests, and ends when the node hangs.
import { decode, encode } from "cborg";
import WebSocket from "ws";

const GRACE_MS = 500;

export function failure(code, text, details = [], revision = 0) {
  return Object.assign(new Error(text), { code, details, revision });
}

export class Connection {
  #socket;
  #waiting = new Map();
  #lastId = 0;
  /** Why the connection has ended, if it has. */
  ended;

  constructor(url, ca, timeoutMs) {
    this.#socket = new WebSocket(url, "coord.v1", { ca, perMessageDeflate: false });
    this.#socket.on("message", (data) => this.#receive(decode(data)));
    this.#socket.on("error", (error) => this.close(error.message));
    this.#socket.on("close", (code) => this.close(`closed with code ${code}`));
    this.hello = this.#within(timeoutMs, this.#expect("hello"));
  }

  send(message) {
    if (!this.ended) this.#socket.send(encode(message));
  }

  /**
   * Send the message `build(id, timeoutMs)`, and return its reply. If `hasNext(result)`, then `reply.next` is a promise
   * for the second reply of a wait, or for the first notification of a watch with this id.
   */
  async ask(build, timeoutMs, hasNext) {
    const id = ++this.#lastId;
    this.send(build(id, timeoutMs));
    const reply = await this.#within(timeoutMs, this.#expect(id, hasNext));
    if (reply.error) throw reply.error;
    return { ...reply, connection: this };
  }

  close(why) {
    this.ended ??= failure("Unavailable", `${this.#socket.url}: ${why}`);
    for (const id of this.#waiting.keys()) this.#deliver(id, { error: this.ended });
    this.#socket.terminate(); // a node that hangs would not answer a close frame
  }

  #expect(id, hasNext) {
    if (this.ended) return Promise.resolve({ error: this.ended });
    return new Promise((resolve) => {
      this.#waiting.set(id, (reply) => {
        // Both replies can be in one message. The caller would ask for the second too late.
        if (!reply.error && hasNext?.(reply.result)) reply.next = this.#expect(id);
        resolve(reply);
      });
    });
  }

  #within(timeoutMs, reply) {
    const timer = setTimeout(() => this.close("the node does not answer"), timeoutMs + GRACE_MS);
    return reply.finally(() => clearTimeout(timer));
  }

  #deliver(id, reply) {
    const receiver = this.#waiting.get(id);
    this.#waiting.delete(id);
    receiver?.(reply);
  }

  #receive(message) {
    const [kind, , , , , items] = message;
    if (kind === 0) this.#deliver("hello", { result: message });
    if (kind === 1) {
      for (const [id, revision, result, error] of items) {
        if (id === 0) this.close(error[1]);
        this.#deliver(id, { revision, result, error: error && failure(error[0], error[1], error[2], revision) });
      }
    }
    if (kind === 2) for (const [, ids] of items) for (const id of ids) this.#deliver(id, {});
    if (kind === 3) this.close("the node is stopping");
  }
}
