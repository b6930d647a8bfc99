"""What a seed draws for a run of whole nodes: sizes, faults, and the features that are in use."""

from __future__ import annotations

import random
from typing import Any, Final

from attrs import define

from coord.protocol.features import USERS
from simulators.nodes.faults import FAULTS, PARTIAL_FAULTS, Fault
from simulators.nodes.lasting_faults import ALL_STARVE, LASTING_FAULTS, LONG_ROUND_TRIPS
from simulators.nodes.lost_disks import LOSSES
from simulators.nodes.operator_faults import CHANGES
from simulators.nodes.restores import RestoreMethod
from simulators.nodes.upgrades.versions import NEXT

EVERYTHING: Final[dict[str, Fault]] = {**FAULTS, **CHANGES, **PARTIAL_FAULTS, **LOSSES}
ALONE: Final = ("kill", "crash", "blackout", "pause", "slow disk", "fail disk", "stop", "grow", "silence", "starve")
"""The faults for a single member."""
FEATURES: Final = (
    "users",
    "etcd",
    "locks",
    "imports",
    "restore",
    "releases",
    "slices",
    "past",
    "quotas",
    "limits",
    "copies",
    "counters",
)


@define
class Plan:
    """The choices of a seed."""

    seed: int
    size: int
    seconds: float
    workers: int
    watchers: int
    holders: int
    compacts: bool
    faults: tuple[str, ...]
    tracks: int
    options: dict[str, Any]
    leavers: int
    features: tuple[str, ...] = ()
    restore_method: RestoreMethod = RestoreMethod.BACKUP
    """For the feature "restore"."""
    version: int = NEXT
    """For the feature "releases": the highest cluster version that the operator asks for."""
    lasting_fault: str = ""
    """It comes after all other faults, and progress is checked meanwhile."""
    slice_s: float = 0.0
    """If it is not 0, a slice of work takes so long, and thresholds are small."""
    lock_names: tuple[bytes, ...] = (b"n/1", b"n/2")
    has_keys: bool = False
    """The cluster is as `coord init` makes it: see `hosts/keys.py`."""

    @property
    def election_s(self) -> float:
        """The election timeout of the members."""
        return float(self.options.get("election_s", 1.0))

    @staticmethod
    def plain(seed: int) -> Plan:
        """Draw a plan without features. Each seed has another subset of the faults, and other sizes."""
        randomness = random.Random(seed)
        size = randomness.choice((1, 3, 3, 3, 5, 5))
        faults = tuple(name for name in (*FAULTS, *CHANGES) if randomness.random() < 0.5)
        return Plan(
            seed=seed,
            size=size,
            seconds=randomness.choice((8.0, 10.0, 12.0)),
            workers=randomness.randint(3, 5),
            watchers=randomness.randint(1, 3),
            holders=randomness.randint(0, 2),
            compacts=randomness.random() < 0.6,
            faults=tuple(name for name in faults if size > 1 or name in ALONE),
            tracks=randomness.choice((1, 2, 2)),
            options={
                "snapshot_count": randomness.choice((10, 30, 200, 10_000)),
                # How far behind a member may be before it needs a snapshot.
                "catch_up_entries": randomness.choice((20, 60, 5000)),
                "hash_check_interval_s": (0.3, 1.0, 3.0)[seed % 3],
            },
            leavers=randomness.randint(0, 1),
        )

    @staticmethod
    def of(seed: int) -> Plan:
        """Draw a whole plan. Every fourth seed has all features at once, and the others have about half of them."""
        plan = Plan.plain(seed)
        randomness = random.Random(f"features {seed}")
        plan.features = tuple(name for name in FEATURES[:-5] if randomness.random() < 0.5 or seed % 4 == 0)
        partial = [name for name in PARTIAL_FAULTS if randomness.random() < 0.5]
        plan.faults += tuple(name for name in partial if plan.size > 1 or name in ALONE)
        plan.restore_method = randomness.choice(tuple(RestoreMethod))
        plan.version = randomness.randint(USERS.since, NEXT)
        if plan.size > 1 and randomness.random() < 0.6:
            plan.faults += tuple(LOSSES)
        # The features bring clients of their own.
        plan.workers = max(2, plan.workers - len(plan.features) // 2)
        plan.features += ("past",) * (seed % 2 == 0)
        plan.features += ("quotas",) * (bool(plan.features) and seed % 4 < 2)
        plan.features += ("limits",) * ("users" in plan.features and seed % 4 in (0, 3))
        plan.features += ("copies",) * (seed % 4 in (0, 2) and "locks" in plan.features)
        plan.features += ("counters",) * (bool(plan.features) and seed % 4 in (0, 3))
        if ("copies" in plan.features and seed % 8 != 4) or seed % 8 == 3:
            plan.version = NEXT
        return plan

    @staticmethod
    def keyed(seed: int) -> Plan:
        """Draw a plan for hosts with keys. It has few clients and other faults, so that members change often."""
        plan = Plan.plain(seed)
        randomness = random.Random(f"keys {seed}")
        plan.has_keys = True
        plan.features = ("users", "restore")[: 1 + seed % 2]
        plan.restore_method = (RestoreMethod.RECOVER, RestoreMethod.BACKUP)[seed // 2 % 2]
        plan.size = randomness.choice((3, 4, 4))
        plan.seconds = 14.0
        plan.tracks = 2
        plan.workers = 1
        plan.watchers = 1
        plan.holders = 0
        plan.leavers = 0
        plan.faults = tuple(randomness.sample([*FAULTS, *PARTIAL_FAULTS, *LOSSES, "move", "stop"], 4))
        return plan

    @staticmethod
    def degraded(seed: int, fault: str = "") -> Plan:
        """Draw a short plan that ends with a lasting fault. Unless one is named, the seeds take them in turn."""
        plan = Plan.of(seed)
        randomness = random.Random(f"degraded {seed}")
        plan.lasting_fault = fault or tuple(LASTING_FAULTS)[seed % len(LASTING_FAULTS)]
        plan.size = randomness.choice((3, 3, 3, 5))
        plan.seconds = 3.0
        plan.workers = 2
        plan.watchers = 1
        plan.slice_s = randomness.choice((0.001, 0.005))
        plan.lock_names = (b"n/1", b"n/1/a")
        # A refusal by a quota or a limit, or a wait for a copy, would look like a lack of progress.
        plan.features = tuple(name for name in plan.features if name not in ("quotas", "limits", "copies", "counters"))
        # All members stay voters, so that any majority of them is a quorum.
        plan.faults = tuple(name for name in plan.faults if name not in CHANGES)
        plan.options |= {"snapshot_count": randomness.choice((10, 30)), "catch_up_entries": 20}
        if plan.lasting_fault == LONG_ROUND_TRIPS:
            trip_s = randomness.choice((0.3, 0.6, 1.0))
            plan.options |= {"heartbeat_s": trip_s, "election_s": 10 * trip_s}
            plan.size = 3
            plan.faults = ()  # the other faults are made for the usual timers
        if plan.lasting_fault == ALL_STARVE and plan.size == 5:
            # A slice takes one message, and a starved leader runs a sixth of the time. With slices of 5 ms it would
            # take 32 messages a second, while four followers answer 40 heartbeats.
            plan.slice_s = 0.001
        plan.options["compacts_before_quota"] = randomness.random() < 0.5
        plan.options["hash_check_interval_s"] = 10 * plan.election_s
        return plan
