"""What coord offers by name. At a release, `python -m tests.public_names` adds the new names to `public_names.txt`."""

from __future__ import annotations

import inspect
from collections import defaultdict
from pathlib import Path

import click
from attrs import fields

import coord
from coord import api_types, errors, op, testing
from coord.cli.command_table import root
from coord.cli.global_flags import GLOBAL_FLAGS
from coord.config import OPTIONS
from coord.observe.events import CATALOGUE
from coord.observe.metrics import Metrics
from coord.observe.process import PROCESS_FIGURES
from docs.make.api import named_types

FILE = Path(__file__).with_name("public_names.txt")
LINES = [line.split() for line in FILE.read_text(encoding="utf-8").splitlines() if line and not line.startswith("#")]


def flags_of(flags):
    return {f"--{flag.name}" for flag in flags} | {f"-{flag.short}" for flag in flags if flag.short}


def commands(name, command):
    yield name, flags_of(getattr(command, "flags", ()))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            yield from commands(f"{name}/{word}", command.get_command(context, word))


def offered():
    """Return what is offered outside Python: for each kind and name, its flags, label or fields."""
    return {
        **{f"command:{name}": flags for name, flags in commands("coord", root)},
        "flags:global": flags_of(GLOBAL_FLAGS),
        "settings:serve": {option.name for option in OPTIONS},
        **{
            f"metric:coord_{one.name}": {one.metadata["type"], one.metadata["label"]} - {""}
            for one in fields(Metrics)
            if one.metadata
        },
        **{f"metric:{name}": {kind} for name, (kind, _) in PROCESS_FIGURES.items()},
        **{f"event:{name}": set(spec.fields) for name, spec in CATALOGUE.items()},
    }


def spelled(name, value):
    """Return a name, with its parameters if programs call it like a function."""
    if not (callable(value) and name.islower()):
        return name
    parameters = [one for one in inspect.signature(value).parameters.values() if one.name not in {"self", "cls"}]
    bare = [
        one.replace(annotation=one.empty, default=one.empty if one.default is one.empty else ...) for one in parameters
    ]
    return name + str(inspect.Signature(bare)).replace("Ellipsis", "").replace(" ", "")


def offered_in_python():
    """Return the exported names of each public module, and the methods of each public class at its own path."""
    exported = {
        module: {name: getattr(module, name) for name in module.__all__} for module in (coord, api_types, testing)
    }
    for module in (errors, op):
        exported[module] = {
            name: one for name, one in vars(module).items() if getattr(one, "__module__", "") == module.__name__
        }
    found = {module.__name__: names for module, names in exported.items()}
    values = [*exported[coord].values(), *exported[testing].values()]
    for kind in filter(inspect.isclass, [*values, *named_types(exported[coord].values()).values()]):
        methods = inspect.getmembers(kind, inspect.isroutine)
        found[f"{kind.__module__}:{kind.__name__}"] = {
            name: one for name, one in methods if (getattr(one, "__module__", "") or "").startswith("coord.")
        }
    return {
        owner: {spelled(name, one) for name, one in names.items() if not name.startswith("_")}
        for owner, names in found.items()
    }


def main():
    known = defaultdict(set)
    for owner, *names in LINES:
        known[owner].update(names)
    with FILE.open("a", encoding="utf-8") as file:
        print(f"# {coord.__version__}", file=file)
        for owner, names in sorted({**offered_in_python(), **offered()}.items()):
            if owner not in known or names - known[owner]:
                print(owner, *sorted(names - known[owner]), file=file)


if __name__ == "__main__":
    main()
