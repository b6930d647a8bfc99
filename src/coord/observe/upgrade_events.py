"""The part of the catalogue that is about releases and cluster versions. See `events`."""

from __future__ import annotations

from typing import Final

from coord.observe.event_spec import Collector, Kind

INT, FLOAT, BOOL, TEXT, TEXTS, ID, IDS, KEY = Kind

UPGRADE_EVENTS: Final = Collector()
_info = UPGRADE_EVENTS.info

_info(
    "cluster.version.changed",
    "The cluster version changed. Members may write the formats of this release from now on, and older releases "
    "are refused.",
    version=INT,
    before=INT,
    release=TEXT,
)
UPGRADE_EVENTS.warn(
    "cluster.version.refused",
    "The upgrade could not finish by itself. The next attempt is after another `--finish-upgrade-after`.",
    reason=TEXT,
)
_info(
    "node.directory.needs",
    "Only this release of coord and later ones can start on the data directory from now on.",
    version=INT,
    release=TEXT,
)
UPGRADE_EVENTS.warn(
    "node.directory.full",
    "The disk is full, and the node cannot note which releases may start on its data directory. Free some space: "
    "until then 'coord upgrade finish' and 'coord upgrade lower' do not complete on this member.",
    limited=True,
    error=TEXT,
)
