"""The messages for a lock in docs/protocol.md, sent as the page has them. Nothing here uses coord's client."""

import re
from itertools import count

import cbor2
import pytest
from websockets.sync.client import connect

from tests.docs.test_examples import ROOT, STEP_TIMEOUT_S

pytestmark = pytest.mark.slow
PAGE = (ROOT / "docs" / "protocol.md").read_text(encoding="utf-8")
ROWS = re.findall(r"^\| ([A-Z].+) \| `(\[.+\])` \| `(.+)` \|$", PAGE, re.MULTILINE)
REGISTER, GRANT, QUEUE, WAIT, WATCH, RENEW, WRITE, CANCEL, DELETE, REVOKE = (message for _, message, _ in ROWS)
NAMES = (b"lock%d" % number for number in count())
NOTIFICATIONS = 2
PROGRESS = 1


class Contender:
    def __init__(self, link, name):
        self.link = link
        self.names = {"cbor": cbor2.dumps, "null": None, "true": True, "false": False}
        has_lock_wait = cbor2.loads(link.recv(STEP_TIMEOUT_S))[9]
        assert has_lock_wait is True
        self.names["client"] = self.ask(REGISTER)
        lease, _ = self.ask(GRANT)
        self.names |= {"lease": lease, "key": b"%b/%x" % (name, lease)}
        self.state, self.names["token"] = self.ask(QUEUE)

    def receive(self):
        """Return the next reply or notification. Progress comes at any time, so it is left out."""
        while True:
            kind, *_, (item,) = cbor2.loads(self.link.recv(STEP_TIMEOUT_S))
            if (kind, item[0]) != (NOTIFICATIONS, PROGRESS):
                return item

    def ask(self, message, names=None):
        """Return the result, or the error."""
        self.link.send(cbor2.dumps(eval(message, self.names, names)))
        return self.receive()[-1]


@pytest.fixture
def pair(endpoint):
    """The holder of a lock, and a waiter."""
    name = next(NAMES)
    options = {"subprotocols": ["coord.v1"], "compression": None}
    with connect(f"ws://{endpoint}/", **options) as first, connect(f"ws://{endpoint}/", **options) as second:
        yield Contender(first, name), Contender(second, name)


def test_each_message_has_the_result_of_the_table_and_the_waiter_follows(pair):
    holder, waiter = pair
    assert (holder.state, waiter.state) == (0, 1)
    holder.names |= {"watch": 0, "start": holder.names["token"] + 1}
    for step, message, result in ROWS[2:]:
        assert holder.ask(message) == eval(result, holder.names), step
    assert waiter.receive()[-1] == [0, waiter.names["token"]]


def test_a_holder_learns_that_its_key_is_deleted(pair):
    holder, waiter = pair
    watch, _ = holder.ask(WATCH)
    waiter.link.send(cbor2.dumps(eval(DELETE, holder.names | {"client": waiter.names["client"]})))
    kind, watches, _, [event], *_ = holder.receive()
    assert (kind, watches, event[0]) == (0, [watch], 1)
    assert holder.ask(QUEUE)[0] == holder.ask(WAIT)[0] == 4
    code, _, details = holder.ask(WRITE)
    assert (code, details[0]) == ("Aborted", "FenceLost")


def test_a_waiter_tries_once_and_learns_that_its_lease_is_revoked(pair):
    holder, waiter = pair
    assert waiter.ask(WAIT.replace("false", "true"))[0] == 2
    assert holder.ask(REVOKE, {"lease": waiter.names["lease"]}) is None
    assert waiter.receive()[-1][0] == 3
    assert waiter.ask(RENEW) == [[waiter.names["lease"], 0]]
    assert waiter.ask(REVOKE)[0] == "NotFound"
