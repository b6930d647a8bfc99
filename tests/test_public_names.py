"""Everything that earlier releases offered by name is still there. `public_names.txt` lists it."""

from __future__ import annotations

import inspect
import pickle
import subprocess
import sys
from importlib import import_module
from importlib.metadata import distribution
from importlib.util import module_from_spec

import pytest

from coord import errors, moved
from tests.public_names import LINES, offered

PYTHON = [line for line in LINES if line[0].startswith("coord")]
PICKLED = (
    b"ccoord.errors\n_remade\np0\n(ccoord.errors\nCompacted\np1\n(lp2\n(Vcompacted\n"
    b"p3\ntp4\ntp5\nRp6\n(dp7\nVtext\np8\ng3\nsVdetails\np9\n(I7\ntp10\nsVargs\np11\ng4\nsb."
)


def check_calls(function, old):
    """Raise if a call that fitted the `old` parameters does not fit `function`, by position or by keyword."""
    parameters = [one for one in inspect.signature(function).parameters.values() if one.name not in {"self", "cls"}]
    signature = inspect.Signature(parameters)
    before_slash, _, rest = old.rpartition("/")
    by_position = [None] * before_slash.count(",")
    words = [word for word in rest.split(",") if word]
    named = [word.rstrip("=") for word in words if not word.startswith("*")]
    positional = named[: next((at for at, word in enumerate(words) if word.startswith("*")), len(words))]
    assert [one.name for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD][: len(positional)] == positional
    signature.bind(*by_position, **dict.fromkeys(named))
    signature.bind(*by_position, **{word: None for word in named if word in words})
    if any(word.startswith("**") for word in words):
        assert parameters[-1].kind is inspect.Parameter.VAR_KEYWORD


@pytest.mark.parametrize("line", PYTHON, ids=[line[0] if ":" in line[0] else " ".join(line)[:50] for line in PYTHON])
def test_a_public_name_is_at_its_old_import_path_and_takes_its_old_arguments(line):
    module, _, kind = line[0].partition(":")
    owner = getattr(import_module(module), kind) if kind else import_module(module)
    for member in line[1:]:
        name, is_function, parameters = member.rstrip(")").partition("(")
        if is_function:
            check_calls(getattr(owner, name), parameters)
        else:
            declared = {one for base in getattr(owner, "__mro__", ()) for one in inspect.get_annotations(base)}
            assert name in declared or hasattr(owner, name), name


def test_commands_flags_settings_metrics_and_log_events_keep_their_names():
    today = offered()
    lost = [
        name
        for name, *parts in LINES
        if not name.startswith("coord") and (name not in today or set(parts) - today[name])
    ]
    assert not lost


def test_the_entry_points_stay():
    points = {(one.group, one.name): one for one in distribution("coord").entry_points}
    assert points["console_scripts", "coord"].load() is import_module("coord.cli.main").main
    assert points["pytest11", "coord.testing.pytest_plugin"].load()


@pytest.mark.slow
def test_a_pickle_finds_each_class_by_its_old_path_in_a_new_process():
    pickles = [b"c%b\n." % line[0].replace(":", "\n").encode() for line in PYTHON if ":" in line[0]]
    program = f"import pickle; print(*(pickle.loads(one).__name__ for one in {pickles}))"
    found = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert found.split() == [line[0].partition(":")[2] for line in PYTHON if ":" in line[0]]


def test_an_error_that_release_0_2_pickled_is_read():
    error = pickle.loads(PICKLED)
    assert (type(error), error.compact_revision) == (errors.Compacted, 7)


def test_a_thread_that_waits_for_another_s_import_of_an_old_path_gets_the_names():
    """Python hands that thread the module that was in `sys.modules` when it began to wait."""
    spec = moved.Finder().find_spec("coord.client.blocking")
    first = module_from_spec(spec)
    spec.loader.exec_module(first)
    assert first.BlockingClient is import_module("coord.client.sync.client").BlockingClient


def test_the_table_of_old_paths_has_only_public_modules():
    assert {f"coord.{old}" for old in moved.MOVED} <= {line[0].partition(":")[0] for line in PYTHON}


def test_a_module_that_never_existed_is_not_found():
    assert moved.Finder().find_spec("coord.client.nothing") is None
    assert moved.Finder().find_spec("client.blocking") is None, "it is a module of the user's program"
