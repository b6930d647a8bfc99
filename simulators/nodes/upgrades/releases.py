"""Members of several releases in one simulated cluster.

They are replaced one by one, up and down, while an operator raises and lowers the cluster version. Both releases are
today's code, and the newer one knows an invented version (`versions`). The log also gets the low versions that only
earlier leaders propose, and `old_release` compares their effect with the real code of their time.
"""

from __future__ import annotations

from functools import partial

from coord.errors import DataDirError
from coord.protocol.features import NEWEST, OLDEST
from simulators.nodes.convergence import upgrade_outdated
from simulators.nodes.faults import Fault, Nemesis
from simulators.nodes.operator_faults import GROWN_MAX, operator_of
from simulators.nodes.upgrades.versions import NEWER, NEXT, OLDER


async def _other_release(nemesis: Nemesis) -> None:
    """Restart a member with another release. Its directory may refuse an older one."""
    name = nemesis.victim()
    if name is None:
        return
    cluster = nemesis.cluster

    async def body() -> None:
        host = cluster.members[name].host
        if nemesis.randomness.random() < 0.5:
            await cluster.stop(name)
        else:
            await cluster.kill(name, power=nemesis.randomness.random() < 0.5)
        host.release = OLDER if host.release is NEWER else NEWER
        try:
            await cluster.start(name)
        except DataDirError as error:
            cluster.trace("refused start", member=name, error=str(error))
            host.release = NEWER
            await cluster.start(name)

    await nemesis.while_busy(name, body)


async def _add_older(nemesis: Nemesis) -> None:
    """Add a member of an older release. It may get entries from before the cluster version was lowered (S36)."""
    cluster = nemesis.cluster
    if len(cluster.names) >= nemesis.size + GROWN_MAX or not nemesis.begin_change():
        return
    name = cluster.new_name()

    async def body() -> None:
        await operator_of(nemesis).add(name, release=OLDER)

    await nemesis.while_busy(name, body)
    nemesis.is_changing = False


async def _change_version(nemesis: Nemesis, highest: int) -> None:
    """Finish the upgrade, or go back."""
    # Only the step between the last two versions can shut out a member, so it is drawn more often.
    often = (NEWEST, NEXT) * 4 if highest == NEXT else (highest,)
    await operator_of(nemesis).set_version(nemesis.randomness.choice((*range(OLDEST, highest + 1), *often)))
    await upgrade_outdated(nemesis.cluster, but=nemesis.busy)


def release_faults(highest: int) -> dict[str, Fault]:
    """Return the faults of an upgrade that goes up to the cluster version `highest`."""
    return {
        "other release": _other_release,
        "add older": _add_older,
        "change version": partial(_change_version, highest=highest),
    }
