"""The error handlers in docs/client.md tell a write that may have been applied from one that was not."""

import pytest

import coord
from coord import errors
from tests.docs.test_examples import examples

(PROGRAM,) = (code for _, code in examples("python", "docs/client.md") if "except AnswerGone" in code)


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (errors.OutcomeUnknown, "may have been applied"),
        (errors.ClosedBeforeAnswer, "may have been applied"),
        (errors.AnswerGone, "applied, but the answer is gone"),
        (errors.Unavailable, "not applied"),
        (errors.OutOfRange, "not applied"),
    ],
)
def test_each_error_reaches_its_own_handler(error, said, monkeypatch, capsys):
    def fail(*_, **__):
        raise error("refused")

    monkeypatch.setattr(coord.BlockingClient, "txn", fail)
    exec(PROGRAM, {})
    assert capsys.readouterr().out == f"{said}\n"
