"""A stand-in for a container engine: overlay mounts and namespaces. It needs root, and a mount namespace of its own.

The base image is the files of this machine, with a Python in /usr/local. All that a step writes goes to its layer.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from attrs import define, evolve, field

from .tools import BUILD_TIMEOUT_S, Fault, run


@define
class Image:
    """Layers, the top one first, and how to run them."""

    layers: list[Path]
    environ: dict[str, str] = field(factory=lambda: {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"})
    user: str = "0:0"
    directory: str = "/"
    entrypoint: list[str] = field(factory=list)
    arguments: list[str] = field(factory=list)

    def mount(self, scratch: Path) -> tuple[Path, Path]:
        """Mount the layers below a new one. Return the root and that layer."""
        place = Path(tempfile.mkdtemp(dir=scratch))
        root, layer, work = (place / name for name in ("root", "layer", "work"))
        for one in (root, layer, work):
            one.mkdir(0o755)
        options = f"lowerdir={':'.join(map(str, self.layers))},upperdir={layer},workdir={work}"
        run("mount", "-t", "overlay", "-o", options, "overlay", str(root))
        bind(Path("/dev"), root, "/dev")
        return root, layer

    def command(self, root: Path, words: Sequence[str], environ: Mapping[str, str]) -> list[str]:
        """Return a command that runs `words` as process 1 in a mounted root."""
        user, group = self.user.split(":")
        variables = [f"{name}={value}" for name, value in {**environ, **self.environ}.items()]
        return [
            "unshare", "--pid", "--fork", "--mount-proc", f"--root={root}", f"--wd={self.directory}",
            f"--setuid={user}", f"--setgid={group}", "/usr/bin/env", "-i", *variables, *words,
        ]  # fmt: skip


def bind(source: Path, root: Path, path: str) -> None:
    """Show a file or a directory at a path of a root."""
    target = root / path.lstrip("/")
    if source.is_dir():
        target.mkdir(parents=True, exist_ok=True)
    else:
        # It could be a link that leads out of the root.
        target.unlink(missing_ok=True)
        target.touch()
    run("mount", "--bind", str(source), str(target))


def find_python(release: str) -> Path:
    """Return where a release of Python is installed, or else the one that runs."""
    command = "env", f"PYENV_VERSION={release}", f"python{release}", "-c", "import sys; print(sys.base_prefix)"
    found = subprocess.run(command, capture_output=True, text=True, check=False)
    if found.returncode:
        print(f"There is no python{release}, so the image gets Python {sys.version.split()[0]}.")
    return Path(found.stdout.strip() or sys.base_prefix)


def base_image(name: str, scratch: Path) -> Image:
    """Return the stand-in for an image such as python:3.13-slim."""
    release = re.fullmatch(r"python:([0-9.]+)-slim", name)
    if release is None:
        raise Fault(f"there is no stand-in for the image {name}")
    prefix, layer = find_python(release[1]), scratch / "python"
    # The real one has no bytecode either.
    left_out = shutil.ignore_patterns("__pycache__", "test", "*.a")
    for part in (*prefix.glob("bin/python3*"), *prefix.glob("lib/libpython3*.so*"), *prefix.glob("lib/python3.*")):
        copy = layer / "usr/local" / part.relative_to(prefix)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if part.is_dir():
            shutil.copytree(part, copy, symlinks=True, ignore=left_out)
        else:
            shutil.copy(part, copy, follow_symlinks=False)
    image = Image([layer, Path("/")])
    root, linked = image.mount(scratch)
    run(*image.command(root, ["ldconfig"], {}))
    run("umount", "--recursive", str(root))
    return evolve(image, layers=[linked, *image.layers])


def build(containerfile: Path, context: Path, scratch: Path) -> Image:
    """Run the steps of a Containerfile, and return its last stage."""
    lines = [line for line in containerfile.read_text().replace("\\\n", "").splitlines() if line[:1].isalpha()]
    bases: dict[str, Image] = {}
    stages: dict[str, Path] = {}
    for stage in re.split(r"^FROM ", "\n".join(lines), flags=re.MULTILINE)[1:]:
        first, *steps = stage.splitlines()
        name, _, alias = first.partition(" AS ")
        base = bases[name] = bases.get(name) or base_image(name, scratch)
        image = evolve(base, environ=dict(base.environ))
        root, layer = image.mount(scratch)
        stages[f"--from={alias}"] = root
        for step in steps:
            _run_step(image, root, *step.split(" ", 1), sources=stages, context=context)
        image.layers = [layer, *base.layers]
    for root in stages.values():
        run("umount", "--recursive", str(root))
    return image


def _run_step(image: Image, root: Path, kind: str, rest: str, *, sources: Mapping[str, Path], context: Path) -> None:
    if kind == "RUN":
        # pip reaches its index as it does on this machine.
        settings = {name: value for name, value in os.environ.items() if re.match(r"(?i)PIP_|SSL_|\w+_PROXY$", name)}
        run(*image.command(root, ["sh", "-c", rest], settings), timeout_s=BUILD_TIMEOUT_S)
    elif kind == "COPY":
        *names, target = rest.split()
        origin = sources[names.pop(0)] if names[0].startswith("--") else context
        place = root / target.lstrip("/")
        place.mkdir(parents=True, exist_ok=True)
        for source in (origin / name.lstrip("/") for name in names):
            run("cp", "-a", f"{source}/." if source.is_dir() else str(source), str(place))
    elif kind == "ENV":
        image.environ.update([rest.split("=", 1)])
    elif kind == "USER":
        image.user = rest
    elif kind == "WORKDIR":
        image.directory = rest
    elif kind == "ENTRYPOINT":
        image.entrypoint = json.loads(rest)
    elif kind == "CMD":
        image.arguments = json.loads(rest)
    elif kind != "EXPOSE":
        raise Fault(f"the stand-in for a container engine does not know {kind}")
