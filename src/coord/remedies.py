"""Names for the advice at the end of a message, so that a reader in another situation can give its own advice.

A message advises the operator of an ordinary host whose cluster still works. That advice is of no use in a Kubernetes
pod, or to `coord recover`. So the writer marks its advice with `advice`, and those readers ask `split_advice` for it.

An f-string gives a plain `str`, which has lost the mark. Use `joined` to put marked text into a longer message.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Any, Self


class Remedy(Enum):
    """What a message advises. `hosts/kubernetes/advice.py` has the equivalent of each one for a pod."""

    ADD_MEMBER = auto()
    CHECK_DATA_DIR = auto()
    CORRECT_PEER_URLS = auto()
    EMPTY_NAMED_MEMBERS = auto()
    KEEP_ONE_CLUSTER = auto()
    MOUNT_FOR_WRITING = auto()
    REJOIN_AFTER_STOP = auto()
    REMOVE_DEAD_MEMBER = auto()
    REPLACE_AND_DISARM = auto()
    REPLACE_DAMAGED_LOG = auto()
    REPLACE_DAMAGED_DATA = auto()
    REUSE_HOST = auto()
    START_MEMBERS = auto()
    STOP_ORIGINAL_CLUSTER = auto()
    UPDATE_ADDRESS = auto()


class Message(str):
    """A string that knows where its advice begins, and which `Remedy` that advice is."""

    remedy: Remedy | None = None
    advice_at: int = 0

    def __new__(cls, text: str) -> Self:
        """Create the string, with the remedy of `text` if that has one."""
        message = super().__new__(cls, text)
        if isinstance(text, Message):
            message.remedy, message.advice_at = text.remedy, text.advice_at
        return message

    def __str__(self) -> str:
        # Return this object rather than a plain copy, so that `str(error)` keeps what an exception's message carries.
        return self

    def __reduce__(self) -> tuple[type[Self], tuple[str], dict[str, Any]]:
        # Pickle's older protocols call `str()` to get the plain text, which returns this same object and would recurse.
        # Slicing gives a plain `str`.
        return type(self), (self[:],), self.__dict__


def advice(remedy: Remedy, text: str) -> Message:
    """Return `text`, marked as advice. The words before the advice must make sense with any wording of the remedy."""
    message = Message(text)
    message.remedy = remedy
    return message


def split_advice(text: str) -> tuple[str, Remedy | None]:
    """Return the words before the advice, and the remedy. A text without marked advice comes back whole, with None."""
    if isinstance(text, Message) and text.remedy is not None:
        return text[: text.advice_at], text.remedy
    return text, None


def joined(*parts: str, by: str = "") -> str:
    """Join the parts like `str.join`, and keep the first remedy. All that follows it counts as part of its advice."""
    text = by.join(parts)
    for number, part in enumerate(parts):
        problem, remedy = split_advice(part)
        if remedy is not None:
            message = advice(remedy, text)
            message.advice_at = len(by.join((*parts[:number], problem)))
            return message
    return text
