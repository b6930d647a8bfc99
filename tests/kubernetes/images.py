"""Builds the images with buildah, without a network. Debian with conda-forge's Python stands in for the base image."""

from __future__ import annotations

import platform
import re
import shlex
import sys
import tomllib
from pathlib import Path

from scripts.needs import DOWNLOAD
from tests.integration.releases import ELEVENTH, FIFTH, LAST
from tests.systemd.image import bootstrap

from .shell import BUILD, ROOT, RUN, attempt, sh

IMAGE = "localhost/coord:checkout"
NEXT_IMAGE = "localhost/coord:next"
"""The same code, which names another version."""
_VERSION = (ROOT / ".python-version").read_text().strip()
_BASE_IMAGE = f"docker.io/library/python:{_VERSION}-slim"
_GLIBC_MINOR = 41
"""That of Debian 13."""
_BASE = BUILD / "base"
_WHEELS = BUILD / "wheels"
_NEXT = f"""FROM {IMAGE}
USER 0
RUN echo '__version__ += "+next"' >> /opt/coord/lib/python{_VERSION}/site-packages/coord/_version.py
USER 10001:10001
"""


def download() -> None:
    bootstrap(_BASE, "tzdata,netbase")
    if not (_BASE / "opt/python/bin/pip").exists():
        flags = f"--override-channels --channel=conda-forge --prefix={_BASE}/opt/python --relocate-prefix=/opt/python"
        sh(f"{DOWNLOAD} micromamba create --yes --no-pyc {flags} python={_VERSION} pip")
    wanted = set()
    for text in (
        (ROOT / "pyproject.toml").read_text(),
        *(sh(f"git show {old}:pyproject.toml") for old in (FIFTH, ELEVENTH, LAST)),
    ):
        settings = tomllib.loads(text)
        extras = settings["project"]["optional-dependencies"]
        wanted |= {*settings["build-system"]["requires"], *settings["project"]["dependencies"]}
        wanted |= {*extras.get("bucket", ()), *extras["dns"], *extras["render"]}
    words = shlex.join(sorted(wanted))
    done = _WHEELS / "requirements"
    if not done.exists() or done.read_text() != words:
        # Without these, pip would choose the wheels for this machine's glibc, which may be too old for orjson's.
        tags = "manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, _GLIBC_MINOR + 1))
        platforms = " ".join(f"--platform={tag}_{platform.machine()}" for tag in tags)
        flags = f"--only-binary=:all: --python-version={_VERSION} {platforms} --dest={_WHEELS}"
        sh(f"{DOWNLOAD} {sys.executable} -m pip download {flags} {words}")
        done.write_text(words)


def configure() -> dict[str, str]:
    """Return the variables with which buildah keeps its files apart from those of the machine."""
    file = RUN / "storage.conf"
    file.write_text(f'[storage]\ndriver = "overlay"\ngraphroot = "{BUILD}/images"\nrunroot = "{RUN}/images"\n')
    return {"CONTAINERS_STORAGE_CONF": str(file)}


def build() -> None:
    """Build the images of this checkout. buildah skips the steps whose files have not changed."""
    if not exists(_BASE_IMAGE):
        # The real one has no bytecode either.
        left_out = "--exclude={__pycache__,./dev/*,./var/{cache,lib}/apt,./usr/share/{doc,locale,man}}"
        sh(f"""printf '[global]\\nno-index = true\\nfind-links = /wheels\\n' > {_BASE}/etc/pip.conf
            new=$(buildah from scratch)
            tar -C {_BASE} {left_out} -c . | tar -C $(buildah mount $new) -x
            buildah config --env PATH=/opt/python/bin:/usr/sbin:/usr/bin $new
            buildah commit --rm $new {_BASE_IMAGE}""")
    _build(IMAGE, ROOT / "configs/Containerfile", ROOT)
    (RUN / "next").mkdir(exist_ok=True)
    (RUN / "next/Containerfile").write_text(_NEXT)
    _build(NEXT_IMAGE, RUN / "next/Containerfile", RUN / "next")


def build_old(commit: str) -> tuple[str, Path]:
    """Return the image of an earlier release, and its source."""
    image = f"localhost/coord:{commit}"
    source = RUN / commit
    sh(f"mkdir -p {source}; git archive {commit} | tar -C {source} -x")
    if not exists(image):
        # There is only one stand-in for the base image, and earlier releases run on today's Python too.
        file = source / "configs/Containerfile"
        file.write_text(re.sub(r"(?m)^FROM python:\S+", f"FROM {_BASE_IMAGE}", file.read_text()))
        _build(image, file, source)
    return image, source


def exists(image: str) -> bool:
    return attempt(f"buildah inspect --type=image {image}")[0] == 0


def _build(image: str, containerfile: Path, context: Path) -> None:
    (RUN / "ignored").write_text("**/__pycache__\n")
    # This isolation makes no cgroup. Without the limits, buildah asks for more than a sandbox may give.
    sh(f"""buildah build --layers --pull-never --isolation=chroot --ulimit=nofile=1024:1024 --ulimit=nproc=4096:4096 \
        --ignorefile={RUN}/ignored --volume={_WHEELS}:/wheels:ro --file={containerfile} --tag={image} {context}""")
