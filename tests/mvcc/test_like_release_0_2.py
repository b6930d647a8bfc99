"""Every entry has the outcome and the recorded answer that the real state machine of 0.2 gives it (S15, S39).

This holds wherever slices end, and whether or not the member answers.
"""

from __future__ import annotations

import pickle
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from coord.codec import decode
from coord.limits import ANSWER_BYTES_KEPT, ENTRY_ANSWER_BYTES_MAX, REPLY_BYTES_MAX
from coord.mvcc import slicing
from coord.mvcc.apply_result import ApplyResult
from coord.mvcc.auth import rows as auth_rows
from coord.mvcc.leases import table as leases
from coord.mvcc.machine import StateMachine
from coord.mvcc.reads import ranges
from coord.mvcc.records import encode_record
from coord.mvcc.writes import txn, writer
from coord.mvcc.writes.exactly_once import GONE_TEXT
from tests.integration.releases import SECOND, Release, unpack

from .drawn_logs import CLIENTS, RANGE_BYTES, LogGenerator, beginning, entry_of
from .outcomes import outcomes
from .rig import DELETE, PUT, RANGE, TXN, frame

pytestmark = pytest.mark.slow

SEEDS = range(8)
ENTRIES = 250
FULL_BUFFER = ENTRY_ANSWER_BYTES_MAX
Outcomes = list[dict[str, Any]]


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Release:
    return unpack(SECOND, tmp_path_factory.mktemp("release"))


def outcomes_of(release: Release, logs: Sequence[Sequence[bytes]], range_bytes: int) -> list[Outcomes]:
    command = [*release.wrapper, sys.executable, "-m", "tests.mvcc.outcomes", str(range_bytes)]
    return pickle.loads(subprocess.check_output(command, input=pickle.dumps(logs), cwd=Path(__file__).parents[2]))


@pytest.fixture(scope="module")
def drawn(release: Release) -> list[tuple[list[bytes], Outcomes]]:
    logs = [LogGenerator(seed).draw(ENTRIES) for seed in SEEDS]
    return list(zip(logs, outcomes_of(release, logs, RANGE_BYTES), strict=True))


def applied_by(member: StateMachine, index: int, data: bytes, *, is_awaited: bool) -> ApplyResult:
    return member.apply(index, 1, data, is_awaited=is_awaited)


def check_alike(today: Outcomes, before: Outcomes, *, all_fit: bool, is_awaited: bool = True) -> int:
    """Check that all is equal, but for large results that did not fit. Return how many of these there were."""
    gone = 0
    for index, (ours, theirs) in enumerate(zip(today, before, strict=True), 1):
        assert {**ours, "answers": None} == {**theirs, "answers": None}, index
        for our, their in zip(ours["answers"], theirs["answers"], strict=True):
            if our != their:
                assert not all_fit, (index, our, their)
                assert their[1], (index, our, their)
                # An answer that nobody awaits counts only if it is recorded, and the records are equal.
                assert len(their[2]) > ANSWER_BYTES_KEPT or not is_awaited, (index, our, their)
                assert (our[0], decode(our[2][1:])[1]) == (their[0], GONE_TEXT), index
                gone += 1
    return gone


@pytest.mark.nightly
def test_the_random_logs_cover_every_outcome(drawn: list[tuple[list[bytes], Outcomes]]) -> None:
    answers = [answer for _, results in drawn for one in results for answer in one["answers"]]
    errors = Counter(decode(payload[1:])[1] for _, ok, payload in answers if not ok)
    for part in ("larger than 64 MiB", GONE_TEXT, "key not found", "compacted", "has keys that", "it may not"):
        assert sum(count for text, count in errors.items() if part in text) >= 5, part
    assert sum(ok for _, ok, _ in answers) > len(answers) / 3


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("slice_work", "buffer_bytes"), [(1, FULL_BUFFER), (7, 2_500), (1, 0), (slicing.SLICE_WORK, FULL_BUFFER)]
)
def test_random_logs_have_the_same_outcomes_as_in_release_0_2(
    drawn: list[tuple[list[bytes], Outcomes]], slice_work: int, buffer_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    all_fit = buffer_bytes == FULL_BUFFER
    monkeypatch.setattr(txn, "REPLY_BYTES_MAX", RANGE_BYTES)
    monkeypatch.setattr("coord.mvcc.writes.apply.ENTRY_ANSWER_BYTES_MAX", buffer_bytes or FULL_BUFFER)
    if slice_work != slicing.SLICE_WORK:
        # Everything that is done in parts has several.
        monkeypatch.setattr(slicing, "SLICE_WORK", slice_work)
        for module, name in (
            (txn, "COMPARE_SLICE_KEYS"),
            (writer, "DELETE_SLICE_KEYS"),
            (writer, "_COMMIT_RECORDS"),
            (writer, "_COPY_BYTES_KEPT"),
            (leases, "_RUN_KEYS"),
            (ranges, "RANGE_SLICE_KEYS"),
            (auth_rows, "_DEFERRED_ITEMS_MAX"),
        ):
            monkeypatch.setattr(module, name, 3)
        monkeypatch.setattr(auth_rows, "_FEW_ITEMS", 0)
    apply = partial(applied_by, is_awaited=buffer_bytes > 0)
    gone = sum(
        check_alike(outcomes(log, apply), results, all_fit=all_fit, is_awaited=buffer_bytes > 0)
        for log, results in drawn
    )
    assert all_fit or gone > 20


def test_a_range_fails_its_transaction_one_byte_above_the_real_bound(release: Release) -> None:
    keys = [b"k%02d" % number for number in range(48)]
    value = bytes(REPLY_BYTES_MAX // len(keys) - 100)
    rest = REPLY_BYTES_MAX - sum(len(encode_record(key, at, at, 1, 0, value)) for at, key in enumerate(keys, 2))
    rest -= len(encode_record(b"l", 50, 50, 1, 0, bytes(1_000))) - 1_000
    log = [*beginning(), *[entry_of(frame([0, PUT, None, [key, value]])) for key in keys]]
    for number, size in enumerate((rest + 1, rest), 1):
        operations = [[DELETE, [b"a"]], [PUT, [b"l", bytes(size)]], [RANGE, [b"k", b"m"]]]
        log.append(entry_of(frame([number, TXN, None, [[], operations, []]], client=CLIENTS[0], low=1)))
    (before,) = outcomes_of(release, [log], REPLY_BYTES_MAX)
    assert [one["answers"][0][1] for one in before[-2:]] == [False, True]
    check_alike(outcomes(log), before, all_fit=True)
    assert check_alike(outcomes(log, partial(applied_by, is_awaited=False)), before, all_fit=False) == 1
