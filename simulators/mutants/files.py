"""Bugs planted in commands and in files for etcd, where no node can show them. Drawn inputs must find them."""

from __future__ import annotations

import random
from importlib import import_module
from typing import Final

from simulators.mutants.hunt import Hunted, Mutant, Patch


def _mutant(name: str, rule: str, setting: str, module: str, old: str, new: str) -> Mutant:
    return Mutant(name, rule, (Patch(f"coord.{module}", old, new),), 300, setting=setting)


MUTANTS: Final = (
    _mutant("drop the rest of a compare's line", "S42", "txn_input:try_surplus",
            "cli.commands.txn", "    if rest:  # S42\n", "    if False:\n"),
    _mutant("drop a second transaction", "S42", "txn_input:try_surplus",
            "cli.commands.txn", "    _check_end(source)\n", ""),
    _mutant("keep the last permission of an interval", "S42", "etcd_files:try_permissions",
            "etcd.files.auth", "permit(role, (key, range_end), kind)", "role[key, range_end] = kind"),
    _mutant("end a level with one child", "etcd", "etcd_files:try_tree",
            "etcd.files.bolt_writer", "len(level.children) - _CHILDREN_MIN)", "len(level.children) - 1)"),
    _mutant("trust a watch after a compaction", "etcd", "mirrors:try_compactions",
            "tools.mirror.engine", "kept=whole)", "kept=whole + 1 if whole < self.lag.newest else 0)"),
    _mutant("let a page jump to its full size", "etcd", "mirrors:try_pages",
            "tools.mirror.cluster", "self.keys + max(self.keys // 8, 1), ", ""),
    _mutant("give up a page that is late", "etcd", "mirrors:try_pages",
            "tools.mirror.cluster", "            except MirrorError:\n", "            except ():\n"),
)  # fmt: skip


def hunt(seed: int, setting: str) -> Hunted:
    """Run one seed of the function that `setting` names, as `module:function` in `simulators`."""
    module, function = setting.split(":")
    try:
        getattr(import_module(f"simulators.{module}"), function)(random.Random(seed))
    except AssertionError as error:
        return Hunted(1, str(error))
    return Hunted(1, "")
