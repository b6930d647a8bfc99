"""The few requests that the chart's pods make to the API server of Kubernetes, with their service accounts."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from attrs import frozen

from coord.command_base.errors import CommandError, NotYetError
from coord.transport.tls.context import client_context

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_TIMEOUT_S: Final = 10.0
_FINAL: Final = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNPROCESSABLE_ENTITY)
"""The HTTP statuses that are not worth retrying. 403 is retried, because the API server only honors a new RoleBinding a
moment after storing it."""
_GROUPS: Final = {"statefulsets": "/apis/apps/v1", "jobs": "/apis/batch/v1"}

Object = Mapping[str, Any]


class DeniedError(NotYetError):
    """The API server answered 401 or 403: the pod's service account is gone, or lacks a permission."""


class Api(ABC):
    """A minimal Kubernetes client. Methods raise `NotYetError` if a retry may help, and `CommandError` otherwise."""

    @abstractmethod
    def request(self, method: str, path: str, body: Object | None = None) -> Object | None:
        """Send a request, and return the JSON response, or None if a GET finds no such object."""

    def get(self, kind: str, namespace: str, name: str) -> Object | None:
        """Return an object, or None if it does not exist. `kind` is the plural resource name, such as `pods`."""
        return self.request("GET", f"{_path(kind, namespace)}/{name}")

    def patch(self, kind: str, namespace: str, name: str, changes: Object) -> None:
        """Merge these fields into an object."""
        self.request("PATCH", f"{_path(kind, namespace)}/{name}", changes)

    def scale(self, namespace: str, name: str, replicas: int) -> None:
        """Set the number of a StatefulSet's pods."""
        scale = {"metadata": {"name": name}, "spec": {"replicas": replicas}}
        self.request("PUT", f"{_path('statefulsets', namespace)}/{name}/scale", scale)

    def delete_pod(self, namespace: str, name: str, uid: str) -> None:
        """Delete a pod, but not a later one of the same name."""
        self.request("DELETE", f"{_path('pods', namespace)}/{name}", {"preconditions": {"uid": uid}})

    def delete_jobs(self, namespace: str, selector: str) -> None:
        """Delete the Jobs that a label selector chooses, and their pods."""
        path = f"{_path('jobs', namespace)}?labelSelector={quote(selector, safe='')}"
        self.request("DELETE", path, {"propagationPolicy": "Background"})

    def secret(self, namespace: str, name: str) -> dict[str, str] | None:
        """Return a Secret's decoded data by key, or None if the Secret does not exist."""
        if (found := self.get("secrets", namespace, name)) is None:
            return None
        return {key: b64decode(value).decode(errors="replace") for key, value in found.get("data", {}).items()}

    def create_secret(self, namespace: str, name: str, texts: Mapping[str, str], kind: str = "Opaque") -> None:
        """Create a Secret. The API server refuses that if it exists."""
        # The Secret deliberately has no label of the Helm release, so that neither Helm nor Argo CD ever deletes it.
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": kind, **_data(texts)}
        self.request("POST", _path("secrets", namespace), secret)

    def update_secret(self, namespace: str, name: str, texts: Mapping[str, str]) -> None:
        """Set the given keys of a Secret, and keep its other keys."""
        self.patch("secrets", namespace, name, _data(texts))


def _path(kind: str, namespace: str) -> str:
    return f"{_GROUPS.get(kind, '/api/v1')}/namespaces/{namespace}/{kind}"


def _data(texts: Mapping[str, str]) -> Object:
    return {"data": {key: b64encode(text.encode()).decode() for key, text in texts.items()}}


@frozen
class ApiServer(Api):
    """The `Api` implementation that talks to the real API server over HTTPS."""

    host: str
    port: int
    account: Path = SERVICE_ACCOUNT

    @classmethod
    def of_pod(cls, environ: Mapping[str, str]) -> ApiServer:
        """Return the API server named in the pod's environment variables. Raises `CommandError` outside a pod."""
        host = environ.get("KUBERNETES_SERVICE_HOST", "")
        port = environ.get("KUBERNETES_SERVICE_PORT", "")
        if not host or not port.isdecimal():
            raise CommandError(
                "this command can only run inside a Job of coord's Helm chart",
                hint="install the chart with 'helm install'",
            )
        return cls(host, int(port))

    def request(self, method: str, path: str, body: Object | None = None) -> Object | None:
        """Send a request with the service account's token. Return the JSON response, or None if a GET gets a 404."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            context = client_context()
            context.load_verify_locations(self.account / "ca.crt")
            token = (self.account / "token").read_text().strip()
            headers = {"Authorization": f"Bearer {token}", "Content-Type": content_type}
            with closing(HTTPSConnection(self.host, self.port, timeout=_TIMEOUT_S, context=context)) as connection:
                connection.request(method, path, None if body is None else json.dumps(body), headers)
                response = connection.getresponse()
                answer: Object = json.load(response)
        except (OSError, HTTPException, ValueError) as error:
            raise NotYetError(f"no valid answer from the Kubernetes API server: {error}") from None
        if response.status in (HTTPStatus.OK, HTTPStatus.CREATED, HTTPStatus.ACCEPTED):
            return answer
        if response.status == HTTPStatus.NOT_FOUND and method == "GET":
            return None
        why = f"the Kubernetes API server refused {method} {path}: {answer.get('message', response.status)}"
        if response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            raise DeniedError(why)
        raise CommandError(why) if response.status in _FINAL else NotYetError(why)
