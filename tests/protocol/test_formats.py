"""No format changes unnoticed, because a cluster can return to the previous release until an upgrade is finished."""

from __future__ import annotations

import hashlib

from coord.protocol import features
from coord.protocol.features import NEWEST, OLDEST, RELEASES, Feature
from tests.protocol.features import FEATURES
from tests.protocol.formats import changed, fingerprints, written_down

RELEASED = FEATURES[: [feature.name for feature in FEATURES].index("revert-reports") + 1]
"""The features of release 2.0."""
RELEASED_SHA256 = "9856f3f8051d6bcb93b2f3d8a9bc6c5e4e0a1f95b5b93138afc1f6b2fd6b1430"


def test_every_change_of_a_format_is_a_feature_with_the_cluster_version_that_it_needs() -> None:
    assert not changed(), (
        "these formats have changed: name them in a new line of FEATURES in tests/protocol/features.py, with the "
        "cluster version since which they may be written, and run `python -m tests.protocol.formats`"
    )


def test_no_format_is_removed_while_a_release_may_write_it() -> None:
    assert written_down().keys() == fingerprints().keys()


def test_each_change_names_a_feature_of_the_table() -> None:
    by_name = {feature.name: feature for feature in FEATURES}
    assert len(by_name) == len(FEATURES)
    for name, by in written_down().items():
        first, *later = by
        assert first == "first-release" or name in by_name[first].formats
        assert all(name in by_name[feature].formats for feature in later)
    named = {(name, feature.name) for feature in FEATURES for name in feature.formats}
    assert named <= {(name, feature) for name, by in written_down().items() for feature in by}, "it changed nothing"


def test_the_table_has_each_feature_that_the_code_asks_for() -> None:
    gates = {one for one in vars(features).values() if isinstance(one, Feature)}
    assert gates <= {Feature(one.name, one.since) for one in FEATURES}


def test_each_cluster_version_has_a_release() -> None:
    assert list(RELEASES) == list(range(OLDEST, NEWEST + 1))
    assert {feature.since for feature in FEATURES} <= RELEASES.keys()


def test_the_formats_of_a_released_feature_stay_as_they_are() -> None:
    since = {feature.name: feature.since for feature in RELEASED}
    lines = sorted(
        (name, *change) for name, by in written_down().items() for change in by.items() if change[0] in since
    )
    assert hashlib.sha256(repr((since, lines)).encode()).hexdigest() == RELEASED_SHA256, "add a new feature instead"


def test_a_released_cluster_version_gets_no_new_feature() -> None:
    """Its release would claim to know the feature. Version 1 is for what all releases ignore."""
    closed = {feature.since for feature in RELEASED} - {OLDEST}
    assert not [feature.name for feature in FEATURES[len(RELEASED) :] if feature.since in closed]
