"""Checks the Python of the Debian package. `make release` runs this with that Python, in an empty environment."""

from __future__ import annotations

import ast
import importlib
import site
import ssl
import sys
import sysconfig
import zoneinfo
from importlib import metadata
from pathlib import Path
from typing import Final

import coord

_PREFIX: Final = Path(sys.prefix).resolve()
_STDLIB: Final = Path(sysconfig.get_path("stdlib"))
_OWNERS: Final = {"libbz2": "bzip2", "libcrypto": "openssl", "libssl": "openssl", "libz": "libzlib"}
"""The packages whose name is not that of their library."""


def check_imports() -> None:
    """Import each module of coord, and all that it names, also in functions. Load each extension of Python."""
    source = Path(coord.__file__).parent
    names = {file.name.partition(".")[0] for file in _STDLIB.glob("lib-dynload/*.so")}
    for file in source.rglob("*.py"):
        # The first runs the command, and the second is for a program's own tests.
        if file.stem not in {"__main__", "pytest_plugin"}:
            names.add(".".join(file.relative_to(source.parent).with_suffix("").parts).removesuffix(".__init__"))
        for node in ast.walk(ast.parse(file.read_bytes())):
            match node:
                case ast.Import(names=aliases):
                    names |= {one.name for one in aliases if one.name.partition(".")[0] in sys.stdlib_module_names}
                case ast.ImportFrom(module=str(name), level=0) if name.partition(".")[0] in sys.stdlib_module_names:
                    names.add(name)
    for name in sorted(names):
        importlib.import_module(name)


def check_own_files() -> None:
    """No code may come from the builder's Python, or from a user's home directory."""
    assert Path(sys.base_prefix).resolve() == _PREFIX, sys.base_prefix
    assert all(Path(place).resolve().is_relative_to(_PREFIX) for place in sys.path), sys.path
    assert not site.ENABLE_USER_SITE
    assert f"{_PREFIX}/lib/libssl.so" in Path("/proc/self/maps").read_text(encoding="utf-8")
    uncompiled = [one for one in _STDLIB.rglob("*.py") if not any(one.parent.glob(f"__pycache__/{one.stem}.*.pyc"))]
    assert not uncompiled, uncompiled


def check_host_files() -> None:
    """CAs and time zones are the host's, which apt and its administrator keep current."""
    paths = ssl.get_default_verify_paths()
    assert Path(paths.openssl_capath).resolve() == Path("/etc/ssl/certs"), paths
    assert Path(paths.openssl_cafile).parent == Path("/usr/lib/ssl"), paths
    assert zoneinfo.TZPATH == ("/usr/share/zoneinfo",), zoneinfo.TZPATH
    zoneinfo.ZoneInfo("Europe/Berlin")


def check_licenses() -> None:
    """Python, each of its libraries, and each Python library have the text of a license."""
    libraries = {file.name.partition(".")[0] for file in _PREFIX.glob("lib/*.so*")}
    for owner in {"python", *(_OWNERS.get(name, name) for name in libraries)}:
        assert any(_PREFIX.glob(f"licenses/{owner}-*/*")), f"{owner} has no license"
    notice = (_PREFIX.parents[2] / "share/doc/coord/copyright").read_text(encoding="utf-8")
    for one in metadata.distributions():
        texts = [file for file in one.files or () if "licen" in str(file).lower() or "COPYING" in file.name]
        assert texts or f"\n{one.name}:\n" in notice, f"{one.name} has no license: add it to debian/copyright"


if __name__ == "__main__":
    check_own_files()
    check_imports()
    check_host_files()
    check_licenses()
