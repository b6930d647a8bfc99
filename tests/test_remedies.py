"""A message keeps the name of its remedy on its way to the log, and is plain text to everybody else."""

import copy
import pickle

import pytest

from coord.codec import encode
from coord.reasons import Reason, ReasonCode
from coord.remedies import Remedy, advice, joined, split_advice

MOUNT = advice(Remedy.MOUNT_FOR_WRITING, "mount it")


def test_joining_keeps_the_first_remedy_and_where_it_begins() -> None:
    text = joined("backups", joined("read-only: ", MOUNT), advice(Remedy.ADD_MEMBER, "add it"), by="; ")
    assert text == "backups; read-only: mount it; add it"
    assert split_advice(text) == ("backups; read-only: ", Remedy.MOUNT_FOR_WRITING)
    assert split_advice(joined("no ", "advice")) == ("no advice", None)
    assert encode(text) == encode("backups; read-only: mount it; add it")


def test_a_reason_without_advice_comes_back_whole() -> None:
    assert split_advice(Reason("the disk is full", ReasonCode.DISK_FULL)) == ("the disk is full", None)


@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
def test_an_error_keeps_its_remedy_and_its_code(protocol: int) -> None:
    error = OSError(Reason(joined("read-only: ", MOUNT), ReasonCode.DISK_FULL))
    for same in (error, copy.deepcopy(error), pickle.loads(pickle.dumps(error, protocol))):
        assert split_advice(str(same)) == ("read-only: ", Remedy.MOUNT_FOR_WRITING)
        assert str(same).code is ReasonCode.DISK_FULL
