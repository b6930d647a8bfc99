"""`settings.md`: the settings of `coord serve`, from `coord.config.OPTIONS`."""

from __future__ import annotations

from itertools import groupby
from typing import Final

from coord.config import OPTIONS, Option, ServeConfig

from .markdown import prose, table

OPENING: Final = """# Settings of a node

*This page is made from `src/coord/config/serve.py` by `make docs`.*

`coord serve` takes each setting as a flag, as an environment variable, or as a line of the TOML file that
`--config-file` names.
A flag overrides a variable, and a variable overrides the file. These three lines are equivalent:

```sh
coord serve --election-timeout=3s
COORD_ELECTION_TIMEOUT=3s coord serve
echo 'election-timeout = "3s"' > coord.toml && coord serve --config-file=coord.toml
```

- A duration is `150ms`, `1h30m` or `1d`. A size is `64MiB`, `8Gi`, `10MB` or a number of bytes.
- A list is comma separated; in the file it may also be a TOML array.
- An empty variable counts as not set. An unknown `COORD_` variable is logged and ignored.
- With a wrong value the node does not start. The error names the setting, the value, where it was set, and what is
  allowed.

[configs/coord.toml](../../configs/coord.toml) has all settings with examples.
`configs/three-hosts/` has the files of a cluster, such as [n1.toml](../../configs/three-hosts/n1.toml).
"""

_OUT_OF_BOUNDS: Final = {"DURATION": "1000000h", "SIZE": "1000TiB"}


def _default(option: Option) -> str:
    """Return the default, as code if it is a value that could be given."""
    try:
        is_value = str(option.parse(option.default)) == str(getattr(ServeConfig(), option.attribute))
    except ValueError:
        is_value = False
    return f"`{option.default}`" if is_value else prose(option.default)


def _allowed(option: Option) -> str:
    """Return what the error for a wrong value says is allowed; empty where anything is."""
    for text in (_OUT_OF_BOUNDS.get(option.metavar, ""), "", "/"):
        try:
            option.parse(text)
        except ValueError as error:
            return str(error)
    return ""


def _section(group: str, options: list[Option]) -> str:
    parts = [f"## {group}"]
    for option in options:
        flag = f"--{option.name}={option.metavar}" if option.metavar else f"--{option.name}"
        facts = [f"Default: {_default(option)}."]
        if allowed := _allowed(option):
            facts.append(f"Allowed: {prose(allowed)}.")
        facts.append(f"Set by: `{flag}`, `{option.variable}`, `{option.name} = …`")
        parts += [f"### {option.name}", prose(option.help), "\n".join(f"- {fact}" for fact in facts)]
    return "\n\n".join(parts)


def page() -> str:
    """Return the text of the page."""
    overview = table(
        ("setting", "default"), [(f"[`{option.name}`](#{option.name})", _default(option)) for option in OPTIONS]
    )
    groups = [_section(group, list(options)) for group, options in groupby(OPTIONS, lambda option: option.group)]
    return "\n\n".join([OPENING.rstrip(), overview, *groups]) + "\n"
