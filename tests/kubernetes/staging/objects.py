"""A copy of the objects that hosts need, which watches keep current."""

from __future__ import annotations

import json
import threading
from collections import defaultdict
from typing import Any

from tests.clients.control_plane import ControlPlane

_KINDS = dict.fromkeys(("pods", "nodes", "namespaces", "services", "persistentvolumeclaims"), "/api/v1") | {
    "networkpolicies": "/apis/networking.k8s.io/v1"
}


class Objects:
    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        self.changed = threading.Event()
        self._by_uid: dict[str, dict[str, Any]] = defaultdict(dict)
        for kind in _KINDS:
            threading.Thread(target=self._watch, args=[kind], daemon=True).start()

    def __getitem__(self, kind: str) -> list[Any]:
        return list(self._by_uid[kind].values())

    def named(self, kind: str, name: str) -> Any:
        """Return an object that is in no namespace, or None."""
        return next((one for one in self[kind] if one["metadata"]["name"] == name), None)

    def current(self, pod: Any) -> Any:
        """Return the newest state of a pod, or None if it is gone."""
        return self._by_uid["pods"].get(pod["metadata"]["uid"])

    def is_cut_off(self, host: str) -> bool:
        """Return True for a host that a step has given the label `cut-off`, or has deleted."""
        node = self.named("nodes", host)
        return node is None or "cut-off" in node["metadata"]["labels"]

    def _watch(self, kind: str) -> None:
        # The bookmarks keep a quiet connection from its timeout.
        path = f"{_KINDS[kind]}/{kind}?watch=1&allowWatchBookmarks=1&timeoutSeconds=86400"
        with self.plane.request("GET", path) as lines:
            for event in map(json.loads, lines):
                if event["type"] == "DELETED":
                    del self._by_uid[kind][event["object"]["metadata"]["uid"]]
                elif event["type"] != "BOOKMARK":
                    self._by_uid[kind][event["object"]["metadata"]["uid"]] = event["object"]
                self.changed.set()
