"""The manual's programs for queues, on a real node."""

from __future__ import annotations

import re
from uuid import uuid4

import pytest

import coord
from tests.docs.test_examples import all_forms
from tests.docs.test_jobs import example, printed_by

pytestmark = pytest.mark.slow
WORKER = example("python", "images.claim(")
PRODUCER = example("python", "bills.put(")
OPERATOR = example("python", "images.put_back(")
GETTER = example("python", "jobs.get(")


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("code", all_forms(GETTER))
def test_get_takes_the_item(code, access):
    assert printed_by(code, access) == "b'resize 7.png'\n"


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("code", all_forms(WORKER))
def test_the_queue_gives_a_failed_item_again(code, access):
    assert printed_by(code, access) == "b'7.png' 1\nb'7.png' 2\n"


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("code", all_forms(PRODUCER))
def test_a_bill_is_queued_once(code, access):
    own_key = f"billed/{uuid4()}"  # the forms of the program share a node
    assert printed_by(code.replace("billed/ann/may", own_key), access) == "True\nFalse\n"


def test_an_item_that_is_set_aside_is_listed_and_put_back(access, client_shell):
    printed_by(WORKER.replace("claim(session)", "claim(session, attempts=1, wait=0)"), access)
    counts, item, moved = printed_by(OPERATOR, access).splitlines()
    assert counts == "QueueCounts(waiting=0, delayed=0, running=0, set_aside=1, oldest_age_s=None)"
    assert (item[16:], moved) == (" 1 OSError: the disk is busy", "1")
    printed_by(WORKER.replace("claim(session)", "claim(session, attempts=1, wait=0)"), access)
    commands = example("sh", "coord queues")
    assert re.search(r"\nimages .*the disk is busy", client_shell.run(commands), re.DOTALL)
    assert "set_aside=0" in printed_by(OPERATOR, access)


def test_an_item_is_put_once_listed_and_removed(access):
    printed = printed_by(example("python", "remind-17"), access)
    assert printed.splitlines() == ["True", "False", "remind-17 delayed 0", "True"]


def test_an_item_with_a_random_id_has_an_age(endpoint):
    with coord.connect_sync(endpoint) as client:
        client.put_many({"old/" + "7" * 16: b"", "old~coord-queue": b""})
        assert 0 <= client.queue("old").counts().oldest_age_s < 60
