"""Bugs planted where features meet. Drawn faults find them, in runs of whole nodes that have the features concerned."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 60

MUTANTS: Final = (
    Mutant(
        "list the contenders of a lock in the order of their keys",
        "S25",
        (Patch("coord.mvcc.locks.holders", "contenders.sort()", "contenders.sort(key=lambda one: one.key)"),),
        SEEDS_MAX,
        finds="is listed as a waiter",
        setting="locks",
    ),
    Mutant(
        "delete the owner's key for a call that was given up",
        "S37",
        (
            Patch("coord.etcd.services.concurrency", "[int(Op.TXN), [[is_first], [], [delete]]])", "delete)"),
            Patch(
                "coord.etcd.services.concurrency",
                "        if self.is_gone and contender.revision != contender.create_revision:\n",
                "        if self.is_gone:\n            yield from _withdraw(contender)\n",
            ),
        ),
        SEEDS_MAX,
        finds="its lease lived",
        setting="locks",
    ),
    Mutant(
        "hash the empty text instead of taking a hash",
        "S42",
        (
            Patch(
                "coord.etcd.services.auth",
                "    if hashed:\n        with suppress",
                "    if False:\n        with suppress",
            ),
            Patch("coord.etcd.services.auth", "    if not password:\n", "    if False:\n"),
            Patch("coord.protocol.access.passwords", "bool(text and secret)", "bool(text)"),
        ),
        SEEDS_MAX,
        finds="the password '' was let in",
        setting="users",
    ),
    Mutant(
        "keep a lock's session over a restore",
        "S38",
        (
            Patch(
                "coord.client.core.client_core",
                '        self.on_restored("the cluster was restored from a backup")\n',
                "",
            ),
            # A lock adopts no key that it finds (S26). That alone keeps an old fence from coming back.
            Patch(
                "coord.node.service",
                "        self.node.locks.add(sink, request_id, wait)\n",
                "        found = self.machine.index.state(wait.key)[2]\n"
                "        self.node.locks.add(sink, request_id, wait._replace(create_revision=found))\n",
            ),
        ),
        SEEDS_MAX,
        finds="with the fence",
        setting="locks restore",
    ),
    Mutant(
        "send an older release the entries from before a lowering",
        "S36",
        (
            Patch(
                "coord.node.membership.upgrade",
                "is_truncated = self.truncate_log(max(self.lowered_index, self.machine.lowered_index))",
                "is_truncated = True",
            ),
        ),
        SEEDS_MAX,
        finds="(S36)",
        setting="releases next",
    ),
    Mutant(
        "finish an import after a restore to a moment before it",
        "S27",
        (
            Patch(
                "coord.store.offline.replay",
                "        if moment != RestorePoint():\n            # Abandon",
                "        if False:\n            # Abandon",
            ),
            Patch(
                "coord.store.offline.unfinished_imports",
                "self._is_kept = any(key[ID_KEY.size :])",
                "self._is_kept = True",
            ),
        ),
        SEEDS_MAX,
        finds="than the model",
        setting="imports restore",
    ),
    Mutant(
        "let an import take the lease of a key",
        "S51",
        (Patch("coord.mvcc.writes.imports", "        return made\n", "        return puts\n"),),
        SEEDS_MAX,
        finds="than the model",
        setting="imports",
    ),
    *(
        Mutant(name, "S56", (Patch(module, old, new),), SEEDS_MAX, finds=finds, setting="copies")
        for name, finds, module, old, new in (
            (
                "let a put take the lease of a contender",
                "than the model",
                "coord.mvcc.writes.writer",
                "if old_lease and self._binds(key, old_lease):",
                "if False:",
            ),
            (
                "let a copy keep its place when it gets its lease",
                "than the model",
                "coord.mvcc.writes.writer",
                " and self._binds(key, lease):\n            self.delete",
                " and False:\n            self.delete",
            ),
            (
                "let a campaign go on with a copy of its key",
                "two fences of one name",
                "coord.etcd.services.concurrency",
                "[_LEASE, _EQUAL, key, lease]",
                "[_CREATE, _GREATER, key, 0]",
            ),
            (
                "let kinds of one name pass each other",
                "two fences of one name",
                "coord.mvcc.locks.rivals",
                "if kind == LockKind.ETCD or not",
                "if True or not",
            ),
            (
                "lose a kind when the row of its lease is full",
                "two fences of one name",
                "coord.mvcc.writes.apply",
                "self.spilled.keep(key, note)",
                "pass",
            ),
        )
    ),
    Mutant(
        "subtract a refused watch twice",
        "S30",
        (
            Patch(
                "coord.node.watches.watch_broadcaster",
                "                    self._remove(watch)\n"
                "                    self.delivery.send_canceled(sink, [watch], 0, error.text)\n",
                "                    self.delivery.send_canceled(sink, [watch], 0, error.text)\n"
                "                    self._remove(watch)\n",
            ),
            Patch(
                "coord.etcd.services.watch",
                "            # cancelled with a reason, the client would give it up.\n",
                "            self.connection.finish(self.stream, UNAVAILABLE, rest[0])\n",
            ),
        ),
        SEEDS_MAX,
        finds="events of revision",
        setting="users etcd",
    ),
    Mutant(
        "let a watch outlive its permission",
        "S30",
        (Patch("coord.node.watches.watch_broadcaster", "if watch.is_open and (error :=", "if False and (error :="),),
        SEEDS_MAX,
        finds="without permission",
        setting="users",
    ),
    Mutant(
        "revert although a key was deleted meanwhile",
        "S15",
        (
            Patch(
                "coord.mvcc.revisions.history",
                "is not None and state[MOD] > revision",
                "is not None and state[3] and state[MOD] > revision",
            ),
        ),
        SEEDS_MAX,
        setting="past",
    ),
    Mutant(
        "give a revision the time of the one before it",
        "S15",
        (Patch("coord.mvcc.machine", "times.from_ms <= self._time_ms < times.until_ms", "times.until_ms"),),
        SEEDS_MAX,
        finds="has the time",
        setting="past",
    ),
    Mutant(
        "record the first client of an entry as the author of all its writes",
        "authors",
        (Patch("coord.node.authors.recorder", "len(writers) == 1 and not", "not"),),
        SEEDS_MAX,
        finds="has a wrong author",
        setting="past",
    ),
    Mutant(
        "count a put of a run for a quota whose cursor has not reached it",
        "S53",
        (
            Patch(
                "coord.mvcc.quotas",
                "key < quota.cursor:\n                    quota.size",
                "key:\n                    quota.size",
            ),
        ),
        SEEDS_MAX,
        finds="a recount finds",
        setting="quotas",
    ),
    Mutant(
        "store the count of a quota only when its limits change",
        "S53",
        (
            Patch(
                "coord.mvcc.quotas",
                "borrows=write is not None)\n                self._dirty[quota.prefix] = quota",
                "borrows=write is not None)",
            ),
        ),
        SEEDS_MAX,
        finds="a recount finds",
        setting="quotas restore",
    ),
    Mutant(
        "take the lease from a counter",
        "adds",
        (
            Patch(
                "coord.mvcc.writes.txn",
                "    writer.put(key, value, lease)\n    state",
                "    writer.put(key, value)\n    state",
            ),
        ),
        SEEDS_MAX,
        finds="than the model",
        setting="counters",
    ),
    Mutant(
        "add for a user who may only write",
        "adds",
        (
            Patch("coord.mvcc.auth.permissions", " or any(arguments[6:])", ""),
            Patch("coord.protocol.requests", "(3, 4, 6)", "(3, 4)"),
        ),
        SEEDS_MAX,
        finds="than the model",
        setting="counters users",
    ),
    Mutant(
        "add before all members know the flag",
        "S15",
        (
            Patch(
                "coord.protocol.check",
                "_ITEMS_WITHOUT_ADD and not ADDS.is_on(version):",
                "_ITEMS_WITHOUT_ADD and not version:",
            ),
        ),
        SEEDS_MAX,
        finds="than the model",
        setting="counters releases",
    ),
    # All members of a run agree on this, and so does the model. Only the old source knows better.
    Mutant(
        "change a row without a new cluster version",
        "S15",
        (Patch("coord.mvcc.writes.exactly_once", "row = [*self.used, self.low,", "row = [self.used[0], 7, self.low,"),),
        SEEDS_MAX,
        finds="release 0.2",
        setting="releases",
    ),
)


def hunt(seed: int, setting: str) -> SeedResult:
    """Run one short seed with the features that `setting` names, and few other clients and faults.

    The word "next" lets the cluster version rise to the invented one.
    """
    from simulators.nodes.plan import Plan
    from simulators.nodes.restores import RestoreMethod
    from simulators.nodes.sim import run
    from simulators.nodes.versions import NEXT

    plan = Plan.plain(seed)
    plan.features = tuple(word for word in setting.split() if word != "next")
    plan.restore_method = RestoreMethod.REVISION
    plan.version = NEXT if "next" in setting.split() else 2
    plan.size = 3
    plan.seconds = 8.0
    plan.workers = 1
    plan.holders = 0
    plan.leavers = 0
    plan.faults = ()
    report = run(seed, plan=plan)
    return SeedResult(report.lines, "\n".join(report.found))
