"""The few requests that a Job makes to the API server of Kubernetes, with its pod's service account."""

from __future__ import annotations

import json
import ssl
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final, Protocol

from attrs import frozen

from coord.tools.errors import CommandError, NotYetError

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_TIMEOUT_S: Final = 30.0
_FINAL: Final = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNPROCESSABLE_ENTITY)
"""Even a 403 may pass, because the API server learns of a new RoleBinding a moment after it has stored it."""


class Api(Protocol):
    """Each method raises `NotYetError` if a repeat can help, and else `CommandError`."""

    def stateful_set(self, namespace: str, name: str) -> Mapping[str, Any] | None:
        """Return a StatefulSet, if it exists."""

    def scale(self, namespace: str, name: str, replicas: int) -> None:
        """Set the number of a StatefulSet's pods."""

    def secret(self, namespace: str, name: str) -> dict[str, str] | None:
        """Return the texts of a Secret, if it exists."""

    def create_secret(self, namespace: str, name: str, texts: Mapping[str, str], kind: str = "Opaque") -> None:
        """Create a Secret. The API server refuses that if it exists."""


@frozen
class ApiServer:
    """The real `Api`."""

    host: str
    port: int
    account: Path = SERVICE_ACCOUNT

    @classmethod
    def of_pod(cls, environ: Mapping[str, str]) -> ApiServer:
        """Return the API server that the kubelet names. Raises `CommandError` outside a pod."""
        host = environ.get("KUBERNETES_SERVICE_HOST", "")
        port = environ.get("KUBERNETES_SERVICE_PORT", "")
        if not host or not port.isdecimal():
            raise CommandError("this command runs only in a Job of the chart", hint="install that with 'helm install'")
        return cls(host, int(port))

    def stateful_set(self, namespace: str, name: str) -> Mapping[str, Any] | None:
        """See `Api`."""
        return self._request("GET", f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}")

    def scale(self, namespace: str, name: str, replicas: int) -> None:
        """See `Api`."""
        scale = {"metadata": {"name": name}, "spec": {"replicas": replicas}}
        self._request("PUT", f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}/scale", json.dumps(scale))

    def secret(self, namespace: str, name: str) -> dict[str, str] | None:
        """See `Api`."""
        if (found := self._request("GET", f"/api/v1/namespaces/{namespace}/secrets/{name}")) is None:
            return None
        return {key: b64decode(value).decode(errors="replace") for key, value in found.get("data", {}).items()}

    def create_secret(self, namespace: str, name: str, texts: Mapping[str, str], kind: str = "Opaque") -> None:
        """See `Api`."""
        data = {key: b64encode(text.encode()).decode() for key, text in texts.items()}
        # It has no owner and no label of the release, so that neither Helm nor Argo CD ever deletes it.
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": kind, "data": data}
        self._request("POST", f"/api/v1/namespaces/{namespace}/secrets", json.dumps(secret))

    def _request(self, method: str, path: str, body: str | None = None) -> Mapping[str, Any] | None:
        try:
            context = ssl.create_default_context(cafile=self.account / "ca.crt")
            # Python 3.13 would refuse the CAs of older clusters, which lack an extension. kubectl takes them.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            token = (self.account / "token").read_text().strip()
            headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
            with closing(HTTPSConnection(self.host, self.port, timeout=_TIMEOUT_S, context=context)) as connection:
                connection.request(method, path, body, headers)
                response = connection.getresponse()
                answer: Mapping[str, Any] = json.load(response)
        except (OSError, HTTPException, ValueError) as error:
            raise NotYetError(f"the API server of Kubernetes does not answer: {error}") from None
        if response.status in (HTTPStatus.OK, HTTPStatus.CREATED):
            return answer
        if response.status == HTTPStatus.NOT_FOUND and method == "GET":
            return None
        why = f"the API server of Kubernetes refuses {method} {path}: {answer.get('message', response.status)}"
        raise CommandError(why) if response.status in _FINAL else NotYetError(why)
