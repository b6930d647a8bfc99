"""The volumes of a pod, as the kubelet prepares them."""

from __future__ import annotations

import os
import shutil
import tempfile
from base64 import b64decode
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.clients.control_plane import ControlPlane
from tests.kubernetes.shell import RUN

CLAIMED = RUN / "volumes"


class Missing(Exception):
    """A volume needs an object that does not exist yet."""


def field_of(pod: Any, reference: Any) -> str:
    part, name = reference["fieldPath"].split(".")
    return str(pod[part][name])


class Volumes:
    def __init__(self, plane: ControlPlane, pod: Any, directory: Path) -> None:
        self._plane = plane
        self._pod = pod
        self._directory = directory
        self._home = f"/api/v1/namespaces/{pod['metadata']['namespace']}"
        self._group = pod["spec"].get("securityContext", {}).get("fsGroup")
        self._written: dict[Path, dict[str, bytes]] = {}
        self._token = b""

    def refresh(self) -> dict[str, Path]:
        """Bring all volumes up to date, and return their directories by name. Raises `Missing`."""
        return {volume["name"]: self._prepare(volume) for volume in self._pod["spec"].get("volumes", [])}

    def _prepare(self, volume: Any) -> Path:
        ((kind, source),) = (pair for pair in volume.items() if pair[0] != "name")
        place = self._directory / volume["name"]
        if kind == "persistentVolumeClaim":
            place = CLAIMED / self._read("persistentvolumeclaims", source["claimName"])["spec"]["volumeName"]
            (place / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
            if self._group is not None:
                os.chown(place, 0, self._group)
                place.chmod(0o2775)
        elif (files := self._files(kind, source)) != self._written.get(place):
            self._write(place, files, source["defaultMode"])
        return place

    def variables(self, container: Any) -> dict[str, str]:
        """Return what a container's `envFrom` takes from Secrets. Raises `Missing`."""
        found = (self._read("secrets", one["secretRef"]["name"]) for one in container.get("envFrom", ()))
        return {name: b64decode(value).decode() for secret in found for name, value in secret["data"].items()}

    def _read(self, kind: str, name: str, *, is_optional: bool = False) -> Any:
        status, found = self._plane.call("GET", f"{self._home}/{kind}/{name}")
        if status != 200 and not (status == 404 and is_optional):
            raise Missing(f"{kind}/{name}")
        return found if status == 200 else {}

    def _files(self, kind: str, source: Any) -> dict[str, bytes]:
        if kind == "projected":
            parts = [self._files(*pair) for one in source["sources"] for pair in one.items()]
            return {name: content for part in parts for name, content in part.items()}
        if kind == "downwardAPI":
            return {item["path"]: field_of(self._pod, item["fieldRef"]).encode() for item in source["items"]}
        if kind == "serviceAccountToken":
            path = f"{self._home}/serviceaccounts/{self._pod['spec']['serviceAccountName']}/token"
            if not self._token:
                status, answer = self._plane.call("POST", path, {"spec": {"expirationSeconds": 86400}})
                if status != 201:
                    raise Missing(path)
                self._token = answer["status"]["token"].encode()
            return {source["path"]: self._token}
        decode = {"secret": b64decode, "configMap": str.encode}[kind]
        is_optional = source.get("optional", False)
        found = self._read(f"{kind.lower()}s", source.get("secretName") or source["name"], is_optional=is_optional)
        data = found.get("data", {})
        paths = {item["path"]: item["key"] for item in source.get("items", [])} or {key: key for key in data}
        if not is_optional and (lacking := set(paths.values()) - data.keys()):
            raise Missing(", ".join(lacking))
        return {path: decode(data[key]) for path, key in paths.items() if key in data}

    def _write(self, place: Path, files: dict[str, bytes], mode: int) -> None:
        """Change all files at once, by one link."""
        place.mkdir(exist_ok=True)
        version = Path(tempfile.mkdtemp(prefix="..", dir=place))
        version.chmod(0o755)
        for name, content in files.items():
            (version / name).write_bytes(content)
            (version / name).chmod(mode if self._group is None else mode | 0o440)
            os.chown(version / name, 0, self._group or 0)
        old = (place / "..data").resolve()
        (place / "..new").symlink_to(version.name)
        (place / "..new").rename(place / "..data")
        for name in files:
            with suppress(FileExistsError):
                (place / name).symlink_to(f"..data/{name}")
        if place in self._written:
            shutil.rmtree(old)
            for name in self._written[place].keys() - files.keys():
                (place / name).unlink()
        self._written[place] = files
