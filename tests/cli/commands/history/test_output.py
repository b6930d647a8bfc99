"""The rows of `history`, `diff` and `revert`."""

from random import Random
from unittest.mock import Mock

import pytest

from coord.cli.commands.history import history, output
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS, settings_of
from coord.text.moments import local_time


def test_a_long_value_is_shown_from_just_before_its_first_difference():
    random = Random(1)
    for _ in range(300):
        value = bytes(random.choices(b"ab", k=random.randint(81, 200)))
        other = value[: random.randint(0, 200)] + bytes(random.choices(b"\0ab\xff", k=random.choice([0, 1, 200])))
        equal = max(size for size in range(len(value) + 1) if other.startswith(value[:size]))
        begin = max(0, equal - 20)
        assert output.value_text(value, other).startswith(f'{"…" * bool(begin)}"{value[begin:][:80].decode()}"')


@pytest.fixture
def shown(monkeypatch):
    monkeypatch.setattr(output, "show", (writes := []).append)
    return writes


def an_output(form):
    return output.Output(settings_of(parse(["-w", form], GLOBAL_FLAGS), {}), "rows")


def test_a_page_of_text_is_one_write_and_formats_each_time_once(shown, monkeypatch):
    monkeypatch.setattr(history, "local_time", counted := Mock(wraps=local_time))
    rows = [history._Row(revision, None if revision == 0 else 1000, "text", {}) for revision in range(100)]
    history._add_rows(an_output("simple"), Mock(text=lambda _: "", fields=None), rows)
    (written,) = shown
    unknown, known, *_ = lines = written.decode().splitlines()
    assert (len(lines), known, counted.call_count) == (100, f"       1  {local_time(1000)}  text", 2)
    assert (unknown.split(), len(unknown)) == (["0", "time", "unknown", "text"], len(known))


@pytest.mark.parametrize(
    ("form", "expected"), [("json", b'{"rows":[{"n":1},{"n":2}]}\n'), ("jsonl", b'{"n":1}\n{"n":2}\n')]
)
def test_json_rows_need_no_text(shown, form, expected):
    printed = an_output(form)
    printed.rows([], None, None)
    assert not printed.has_rows
    printed.rows([1, 2], None, lambda number: {"n": number})
    printed.rows([], None, None)
    assert printed.has_rows
    if form == "json":
        printed.end([])
    assert b"".join(shown).replace(b" ", b"") == expected
