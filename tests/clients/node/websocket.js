// Tries the calls of examples/node, in a copy of that directory: see `check_websocket` in ../run_languages.py.
import assert from "node:assert/strict";
import { once } from "node:events";
import { decode } from "cborg";
import WebSocket from "ws";
import { Client } from "./coord.js";

const client = new Client(process.env.COORD_PROFILE);
await assert.rejects(client.lock("counter", { waitMs: Infinity }, assert.fail), /waitMs must be/);

// Calls of one program take turns.
const tokens = [];
async function count(lock) {
  tokens.push(lock.token);
  await client.put("count", `${Number((await client.get("count")) ?? 0) + 1}`, lock);
  return lock;
}
const [released] = await Promise.all(Array.from({ length: 20 }, () => client.lock("counter", {}, count)));
assert.ok(tokens.every((token, index) => index === 0 || token > tokens[index - 1]));

// The cluster refuses an old fence.
await assert.rejects(client.put("count", "0", released), { code: "Aborted" });
await assert.rejects(client.delete("count", released), { code: "Aborted" });
assert.equal(`${await client.get("count")}`, "20");

await client.lock("counter", {}, async (lock) => {
  await assert.rejects(client.lock("counter", { waitMs: 100 }, assert.fail), { code: "LockTimeout" });
  await client.delete("count", lock);
});
assert.equal(await client.get("count"), undefined);

// The lease lives on, so only the watch can report this loss.
const deleteOwnKey = (lock) => Promise.all([once(lock.signal, "abort"), client.delete(`${lock.key}`.replace("shop/", ""))]);
await assert.rejects(client.lock("counter", {}, deleteOwnKey), /its key was deleted/);

// A put cannot take the lease from the key, so the lock stays.
const putOwnKey = (lock) => client.put(`${lock.key}`.replace("shop/", ""), "");
await client.lock("counter", {}, (lock) => assert.rejects(putOwnKey(lock), { code: "FailedPrecondition" }));

// The connection breaks in place of the answer to a write. The caller checks that the key has only one version.
const { send } = WebSocket.prototype;
WebSocket.prototype.send = function (data) {
  const [kind, , , ids] = decode(data);
  if (kind === 2) {
    WebSocket.prototype.send = send;
    this.removeAllListeners("message");
    this.on("message", (answer) => decode(answer)[5].some(([id]) => id === ids[0][0]) && this.terminate());
  }
  send.call(this, data);
};
await client.put("once", "");
client.close();
