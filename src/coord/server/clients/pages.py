"""The plain HTTP pages of the client port: `/livez`, `/readyz`, `/health`, `/metrics` and `/version`."""

from __future__ import annotations

import json
from typing import Final
from urllib.parse import parse_qs

from attrs import define

from coord import __version__
from coord.errors import ApiError
from coord.etcd.status import ETCD_RELEASE
from coord.node.core.ports import NodePort
from coord.observe.log import Log
from coord.observe.metrics import CONTENT_TYPE, Metrics, render
from coord.observe.process import render_process
from coord.protocol.features import RELEASES
from coord.transport.http import HttpRequest, HttpResponse

ONLY_GET: Final = HttpResponse(405, b"only GET is served here\n", headers=(("Allow", "GET, HEAD"),))
_LIVE_CHECKS: Final = frozenset(("serializable_read",))
"""The health checks that `/livez` runs. If one fails, the process should be restarted. A missing leader is no reason
for a restart, so it is not checked."""
_NOT_IN_LEGACY: Final = frozenset(("non_learner", "data_corruption"))
"""The checks that etcd's older `/health` endpoint leaves out. It considers a learner healthy, although no client should
be sent to one, and it reports corruption through the alarms instead."""
_SERVED: Final = b"coord serves /livez /readyz /health /metrics /version, and WebSocket links at /\n"


def version_page(cluster_version: int) -> HttpResponse:
    """Return the `/version` page in etcd's format, extended with coord's release and the cluster version."""
    version = {
        "etcdserver": ETCD_RELEASE,
        "etcdcluster": ETCD_RELEASE,
        "coordserver": __version__,
        "coordcluster": f"{RELEASES[cluster_version]}.0",
    }
    return HttpResponse(200, json.dumps(version).encode() + b"\n", "application/json")


@define
class Pages:
    """Answers requests that are not WebSocket handshakes."""

    node: NodePort
    metrics: Metrics
    log: Log

    def answer(self, request: HttpRequest) -> HttpResponse:
        """Return the page for `request`, or an error response with the status 404, 405 or 426."""
        if request.method not in ("GET", "HEAD"):
            return ONLY_GET
        if request.path == "/":
            text = (
                "this URL accepts only WebSocket connections, but the request is not a WebSocket upgrade; if there is "
                "a proxy in between, it must forward the Upgrade and Connection headers\n"
            )
            return HttpResponse(426, text.encode() + _SERVED, headers=(("Upgrade", "websocket"),))
        root, _, rest = request.path.removeprefix("/").partition("/")
        if root in ("livez", "readyz"):
            return self._health(root, rest, request.query)
        if request.path == "/metrics":
            return HttpResponse(200, (render(self.metrics) + render_process()).encode(), CONTENT_TYPE)
        if request.path == "/version":
            return version_page(self.node.cluster_version)
        return self._legacy_health(request.query) if request.path == "/health" else HttpResponse(404, _SERVED)

    def _legacy_health(self, query: str) -> HttpResponse:
        """Answer `/health` in etcd's format: a JSON object with `health` ("true" or "false") and `reason`.

        `?exclude=` names an alarm to ignore. With `?serializable=true`, the checks that need other members are skipped.
        """
        options = parse_qs(query)
        alarms = sorted(self.node.alarm_names.difference(options.get("exclude", ())))
        failed = {"alarms": f"ALARM {alarms[0]}"} if alarms else {}
        is_local = options.get("serializable", [""])[0] == "true"
        for check, error in self.node.health().items():
            if error is not None and check not in _NOT_IN_LEGACY and (check in _LIVE_CHECKS or not is_local):
                failed[check] = error.text
        for check, reason in failed.items():
            self.log("http.check.failed", check=check, reason=reason)
        self._count(has_passed=not failed)
        page = {"health": "false" if failed else "true", "reason": "; ".join(failed.values())}
        # Scripts for etcd search the text for `"health":"true"`.
        text = json.dumps(page, separators=(",", ":"))
        return HttpResponse(503 if failed else 200, text.encode() + b"\n", "application/json")

    def _count(self, *, has_passed: bool) -> None:
        self.metrics.server_health_success += has_passed
        self.metrics.server_health_failures += not has_passed

    def _health(self, root: str, name: str, query: str) -> HttpResponse:
        """Answer `/livez` or `/readyz` by running all its checks, or only the check `name` from the path.

        `?verbose` lists the results, and `?exclude=` skips a check. As in etcd, a check that is named in the path
        cannot be excluded.
        """
        checks = self.node.health()
        if root == "livez":
            checks = {check: error for check, error in checks.items() if check in _LIVE_CHECKS}
        if name:
            if name not in checks:
                return HttpResponse(404, f"no such check: {name}; the checks are {', '.join(checks)}\n".encode())
            checks = {name: checks[name]}
        options = parse_qs(query, keep_blank_values=True)
        excluded = frozenset(() if name else options.get("exclude", ()))
        lines = [self._line(check, error, excluded) for check, error in checks.items()]
        if root == "readyz" and not name:
            lines.append(f"[+]auth is {'on' if self.node.is_auth_on else 'off'}\n")
            lines.append(f"[+]state is {self.node.state}\n")
        has_passed = all(error is None or check in excluded for check, error in checks.items())
        self._count(has_passed=has_passed)
        if not has_passed:
            return HttpResponse(503, "".join(lines).encode())
        return HttpResponse(200, ("".join(lines) if "verbose" in options else "").encode() + b"ok\n")

    def _line(self, check: str, error: ApiError | None, excluded: frozenset[str]) -> str:
        if check in excluded:
            return f"[+]{check} excluded: ok\n"
        if error is None:
            return f"[+]{check} ok\n"
        self.log("http.check.failed", check=check, reason=error.text)
        return f"[-]{check} failed: {error.text}\n"
