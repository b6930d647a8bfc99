"""When a wait for a lock ends, at moments that are too exact for a test with a cluster."""

from types import SimpleNamespace

import pytest

from coord.client.recipes.lock.timeouts import WaitLimit


def begin_wait(deadline, *, client_id=1):
    """Return the limit of a wait that begins at 0, for a client whose round trips take 1 s."""
    sequencer = SimpleNamespace(sequence=SimpleNamespace(client_id=client_id))
    limit = WaitLimit(SimpleNamespace(round_trip_s=1.0, sequencer=sequencer), deadline, 0.0)
    limit.note_progress(0.0)
    return limit


def test_a_client_that_has_to_register_first_gets_the_time_for_two_requests():
    assert begin_wait(0.1).ends_at == pytest.approx(2.2)
    assert begin_wait(0.1, client_id=0).ends_at == pytest.approx(4.2)


def test_no_answer_extends_the_wait_once_a_rival_was_seen():
    limit = begin_wait(1.5)
    limit.note_rival(1.0)
    assert limit.ends_at == 1.5
    limit.note_progress(1.4)
    assert limit.ends_at == 1.5


@pytest.mark.parametrize(("deadline", "is_proof"), [(0.1, True), (1.0, True), (1.5, False)])
def test_a_rival_proves_that_the_lock_is_taken_only_if_it_is_seen_when_the_time_is_up(deadline, is_proof):
    limit = begin_wait(deadline)
    limit.note_rival(1.0)
    assert limit.has_just_seen_rival is is_proof


def test_a_rival_that_is_seen_after_a_stall_leaves_time_to_withdraw():
    limit = begin_wait(0.1)
    limit.note_rival(9.0)
    assert limit.withdraw_s(9.0) == pytest.approx(0.1)
