"""Warns when endpoints belong to different clusters, each of which can look healthy on its own (S49)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from itertools import combinations

from coord.protocol.cluster_ids import is_related


def why_mixed(clusters: Mapping[str, int]) -> str:
    """Return a warning if the endpoints belong to more than one cluster, and otherwise "".

    `clusters` maps each endpoint to its cluster id, or to 0 if that is unknown.
    """
    endpoints: dict[int, list[str]] = defaultdict(list)
    for endpoint, cluster in sorted(clusters.items()):
        if cluster:
            endpoints[cluster].append(endpoint)
    if len(endpoints) < 2:
        return ""
    each = "; ".join(f"{', '.join(found)} of cluster {cluster:x}" for cluster, found in endpoints.items())
    text = f"the endpoints belong to different clusters: {each}"
    if any(is_related(*pair) for pair in combinations(endpoints, 2)):
        return (
            f"{text}. One was recovered or restored from another, and each can grant the same locks: stop all but one "
            "of these clusters"
        )
    return f"{text}. A client uses whichever cluster answers first: list the endpoints of only one cluster"
