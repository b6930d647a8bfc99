"""Reads etcd's YAML config file, and converts its settings to flag names and string values."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final

from coord.config.etcd.flags import DURATIONS, EXPERIMENTAL, NAMES
from coord.text.redaction import HIDDEN

_SECTIONS: Final = {
    "client-transport-security": "",
    "peer-transport-security": "peer-",
    "socket-options": "socket-",
    "discovery-config": "discovery-",
}
"""Maps each nested section of etcd's YAML file to the prefix that turns its keys into flag names."""
_ETCD_TLS_KEYS: Final = (
    "cert-file key-file client-cert-file client-key-file client-cert-auth trusted-ca-file auto-tls allowed-cn "
    "allowed-hostname skip-client-san-verification"
)
_TLS_KEYS: Final = {
    "client-transport-security": (
        f"{_ETCD_TLS_KEYS} client-crl-file client-cert-allowed-hostname cipher-suites tls-min-version tls-max-version"
    ).split(),
    "peer-transport-security": f"{_ETCD_TLS_KEYS} crl-file cert-allowed-cn cert-allowed-hostname".split(),
}
"""The keys that each TLS section may have: those of etcd, and the other TLS flags that the section's prefix reaches."""
_RENAMED: Final = {
    "allowed-hostname": "client-cert-allowed-hostname",
    "peer-allowed-hostname": "peer-cert-allowed-hostname",
    "peer-allowed-cn": "peer-cert-allowed-cn",
}
_EXPONENTIAL: Final = re.compile(r"[0-9]\.?[0-9]{0,18}[eE]\+?[0-9]{1,2}")
"""Matches a number in exponent notation, such as `8.589934592e+09`, which is how Helm renders large integers."""
_ANY_TEXT: Final = ("name", "initial-cluster-token")
_WANTED: Final = "expected YAML, with lines such as name: n1. For a TOML file, use `coord serve`"
_TYPOGRAPHIC: Final = {
    "\u00a0": "a blank",
    "\u201c": 'a plain "',
    "\u201d": 'a plain "',
    "\u201e": 'a plain "',
    "\u2018": "a plain '",
    "\u2019": "a plain '",
}


def read_yaml(text: str) -> list[tuple[str, str, str]]:
    """Parse etcd's YAML config, and return `(YAML key, flag name, value)` for each setting. Raises `ValueError`."""
    import yaml  # imported lazily, because only `coord etcd` with a config file needs it

    class Loader(yaml.composer.Composer, yaml.CSafeLoader):  # type: ignore[misc]
        """libyaml's parser takes tabs where etcd's does. Its composer could overflow the stack, so use PyYAML's."""

        def __init__(self, stream: str) -> None:
            yaml.CSafeLoader.__init__(self, stream)
            yaml.composer.Composer.__init__(self)

    # Refuse typographic characters such as non-breaking spaces, which YAML treats as letters. A key that is indented
    # with one would be ignored as unknown, even if it is the key that sets the trusted CA.
    if hint := _typography_hint(text):
        raise ValueError(hint.removeprefix("; "))
    try:
        # Parse only into YAML nodes, which keep each value as it was written. Loading Python objects would turn the
        # name `no` into False, and `1.10` into 1.1.
        documents = [node for node in yaml.compose_all(text, Loader) if not _is_null(node)]
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        # YAML takes a password that begins with * or ! for an alias or a tag, and quotes it in the error. Hide that
        # part, so that the password is not printed.
        problem = re.sub(r"(alias|handle) .*", rf"\1 {HIDDEN}", str(error.problem))
        raise ValueError(f"line {line}: {problem}; {_WANTED}") from None
    except yaml.YAMLError, RecursionError:
        raise ValueError(f"the file contains control characters, or is nested too deeply; {_WANTED}") from None
    if len(documents) > 1:
        raise ValueError("the file contains several YAML documents: remove the --- line between the settings")
    return [item for document in documents for item in _settings(document)]


def _settings(document: Any) -> Iterator[tuple[str, str, str]]:
    for key, node in _items(document, "the file"):
        if key not in _SECTIONS:
            yield key, key, _text(key, node) if key.removeprefix(EXPERIMENTAL) in NAMES else ""
        elif not _is_null(node):
            for inner, value in _items(node, key):
                _refuse_unknown_tls_key(key, inner, value)
                name = _SECTIONS[key] + inner
                # Skip the two sections with the credentials for a discovery service. A file that really uses discovery
                # is refused anyway, because it also sets the discovery endpoints.
                if name not in ("discovery-secure", "discovery-auth"):
                    yield f"{key}.{inner}", _RENAMED.get(name, name), _text(inner, value)


def _refuse_unknown_tls_key(section: str, key: str, node: Any) -> None:
    """Raise `ValueError` for an unknown key in a TLS section. Ignoring a misspelt one could let everybody in."""
    known = _TLS_KEYS.get(section)
    if known is None or key in known:
        return
    close = difflib.get_close_matches(key.replace("_", "-"), known, 1)
    raise ValueError(
        f"line {node.start_mark.line + 1}: {key} is not a key of {section}, and ignoring it could let everybody in: "
        + (f"did you mean {close[0]}?" if close else "correct or delete it")
    )


def _items(node: Any, what: str, *, may_merge: bool = True) -> Iterator[tuple[str, Any]]:
    """Yield the keys and values of a YAML mapping. Its own keys override those that it merges in with `<<`."""
    if node.id != "mapping" or any(key.id != "scalar" for key, _ in node.value):
        raise ValueError(f"line {node.start_mark.line + 1}: {what} is not a mapping of keys to values; {_WANTED}")
    merged = [value for key, value in node.value if key.value == "<<"]
    if len(merged) > may_merge:
        raise ValueError(
            f"line {node.start_mark.line + 1}: {what} merges more than one mapping: list its keys explicitly"
        )
    own = [(key.value.lower(), value) for key, value in node.value if key.value != "<<"]
    for other in merged:
        names = {name for name, _ in own}
        yield from (item for item in _items(other, what, may_merge=False) if item[0] not in names)
    yield from own


def _text(key: str, node: Any) -> str:
    parts = node.value if node.id == "sequence" else [node]
    if any(part.id != "scalar" for part in parts):
        raise ValueError(f"line {node.start_mark.line + 1}: {key} must be a string, a number, true or false, or a list")
    text = ",".join(part.value.strip() for part in parts if not _is_null(part))
    if node.id == "scalar" and not node.style and _EXPONENTIAL.fullmatch(text) and key not in _ANY_TEXT:
        text = str(int(Decimal(text)))
    return f"{text}ns" if key.removeprefix(EXPERIMENTAL) in DURATIONS and text.isdigit() else text


def _is_null(node: Any) -> bool:
    return bool(node.tag.endswith(":null"))


def _typography_hint(text: str) -> str:
    """Return a hint about the first typographic quote or space outside comments, or an empty string."""
    for number, line in enumerate(text.split("\n"), 1):
        settings = line.partition("#")[0]
        for character, plain in _TYPOGRAPHIC.items():
            if character in settings:
                return (
                    f"; line {number} contains the character {character!a}, probably pasted from a web page or a word "
                    f"processor: type {plain} instead"
                )
    return ""
