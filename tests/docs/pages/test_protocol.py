"""The messages in docs/reference/protocol.md, sent as the page has them. Nothing here uses coord's client."""

import re
from itertools import count

import cbor2
import pytest
from websockets.sync.client import connect

from coord import errors
from tests.docs.test_examples import ROOT, STEP_TIMEOUT_S

pytestmark = pytest.mark.slow
PAGE = (ROOT / "docs" / "reference" / "protocol.md").read_text(encoding="utf-8")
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


def test_the_transaction_creates_its_key_and_then_reads_it(pair):
    client, _ = pair
    (message,) = re.findall(r"^```text\n(\[2, .+)\n```$", PAGE, re.MULTILINE)
    first, second = re.search(r"The first result is `(.+?)`, and a second would be `(.+?)`", PAGE).groups()
    key = next(NAMES)
    message = message.replace('b"owner"', repr(key))
    created = client.ask(message)
    revision = created[1][0][1]
    names = {"revision": revision, "kv": [key, revision, revision, 1, 0, b"me"]}
    assert created == eval(first, client.names, names)
    read = client.ask(message)
    names["revision"] = read[1][0][1]  # the leases of other tests may expire meanwhile
    assert read == eval(second.replace("key-value", "kv"), client.names, names)


def test_the_numbers_of_a_compare_mean_what_the_page_says(pair):
    client, _ = pair
    key = next(NAMES)
    lease = client.names["lease"]
    for _ in range(2):
        client.ask(f"[2, 0, 0, [[1, 0]], cbor([[0, 1, null, {[key, b'm', lease]}]])]")
    [[_, created, modified, *_]], *_ = client.ask(f"[1, [[1, 20, 0, {[key]}]]]")

    def holds(*compare):
        return client.ask(f"[1, [[1, 21, 0, {[[list(compare)], [], []]}]]]")[0]

    assert all(holds(target, 0, key, operand) for target, operand in enumerate([2, created, modified, b"m", lease]))
    assert [holds(0, relation, key, 1) for relation in range(4)] == [False, True, False, True]
    assert all(holds(target, 0, b"absent", 0) for target in (0, 1, 2, 4))
    assert not any(holds(3, relation, b"absent", b"") for relation in range(4))
    assert holds(0, 0, key[:-1], 0)
    assert not holds(0, 0, key[:-1], 0, key + b"\0")


def test_a_request_takes_only_ranges_and_a_branch_writes_a_key_only_once(pair):
    client, _ = pair
    put, delete, read = [1, [b"absent", b"v"]], [2, [b"absent"]], [20, [b"absent"]]
    assert client.ask(f"[1, [[1, 21, 0, {[[], [read], []]}]]]")[0] is True
    assert client.ask(f"[1, [[1, 21, 0, {[[], [put], []]}]]]")[0] == "InvalidArgument"
    for branch in ([put, put], [put, delete]):
        assert client.ask(f"[2, 0, 0, [[1, 0]], cbor([[0, 3, null, {[[], branch, []]}]])]")[0] == "InvalidArgument"


def test_errors_have_the_texts_that_the_page_quotes(pair):
    client, _ = pair
    quoted = re.search(r'The text is "(.+?)", or "(.+?)"', PAGE).groups()
    for text, error in zip(quoted, (errors.too_many_requests(), errors.no_space()), strict=True):
        code, sent, details = error._to_wire()
        assert (code, text in sent, details) == ("ResourceExhausted", True, [])
    code, sent, _ = client.ask("[0, 1, 'test', 1]")
    assert code == "FailedPrecondition"
    assert re.search(r'with the text "(.+?)"', PAGE)[1] in sent
