"""Reads the settings of etcd as etcd does: from a YAML file alone, or else from flags and `ETCD_…` variables."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from attrs import define, field

from coord.config.etcd.flags import EXPERIMENTAL, NAMES, SWITCHES
from coord.config.etcd.yaml_file import read_yaml
from coord.config.loading import Setting, empty_file_problems
from coord.config.serve import OPTIONS
from coord.errors import ConfigError

_PREFIX: Final = "ETCD_"
OWN_OPTIONS: Final = {option.name: option for option in OPTIONS if option.name not in NAMES}
"""The options of `coord serve` that etcd does not have. `coord etcd` accepts them too, as flags and as `COORD_…`
variables."""
_QUERIES: Final = ("h", "help", "version")
_SWITCHES: Final = SWITCHES | {*_QUERIES, *(name for name, option in OWN_OPTIONS.items() if not option.metavar)}


@define
class Given:
    """The settings that the user gave, keyed by flag name, and notes about those that are ignored or unknown."""

    settings: dict[str, Setting] = field(factory=dict)
    written: dict[str, str] = field(factory=dict)
    """Maps each setting's name to the spelling that the user wrote, which may have the prefix `experimental-`."""
    ignored: list[str] = field(factory=list)
    """Warnings for the user about settings that are ignored because another setting overrides them."""
    unrecognized: list[str] = field(factory=list)
    unread_variables: list[str] = field(factory=list)

    def add(self, written: str, setting: Setting) -> None:
        """Add a setting. As in etcd, the last value wins if a setting is given several times."""
        name = written.removeprefix(EXPERIMENTAL)
        if name in self.settings and self.settings[name].text != setting.text:
            self.ignored.append(f"--{name} is set several times, and only its last value is used")
        self.settings[name] = setting
        self.written[name] = written


def parse_flags(arguments: Sequence[str]) -> Given:
    """Read a command line as Go's package `flag` does. Raises `ConfigError`."""
    given = Given()
    words = iter(arguments)
    for word in words:
        if word == "--" and (word := next(words, "--")) == "--":
            break
        if not word.startswith("-") or word == "-":
            raise ConfigError(_why_no_flag(word))
        written, has_value, text = word.removeprefix("-").removeprefix("-").partition("=")
        name = written.removeprefix(EXPERIMENTAL)
        if name not in NAMES and name not in OWN_OPTIONS and name not in _QUERIES:
            close = difflib.get_close_matches(name, sorted(NAMES), 1)
            raise ConfigError(f"--{written} is not an etcd flag" + (f"; did you mean --{close[0]}?" if close else ""))
        value = text if has_value else "true" if name in _SWITCHES else next(words, None)
        if value is None:
            raise ConfigError(f"--{written} needs a value")
        given.add(written, Setting(value, "flag", "given as a flag"))
    return given


def _why_no_flag(word: str) -> str:
    if word in ("gateway", "grpc-proxy"):
        return f"coord has no {word}: give clients the URLs of the members, or put a TCP load balancer in front of them"
    return f'"{word}" is not a flag; to give a boolean flag a value, use an equals sign, as in --auto-tls=false'


def gather(flags: Given, environ: Mapping[str, str], read_file: Callable[[str], str]) -> Given:
    """Combine flags, `ETCD_…` variables and the YAML file by etcd's rules of precedence. Raises `ConfigError`."""
    # Strip the carriage return that an environment file with Windows line endings leaves at the end of each value.
    texts = ((name, text.rstrip("\r")) for name, text in sorted(environ.items()) if name.startswith(_PREFIX))
    variables = {name: text for name, text in texts if text}
    file = flags.settings.get("config-file")
    path = (file.text if file else "") or variables.get("ETCD_CONFIG_FILE", "")
    variables.pop("ETCD_CONFIG_FILE", None)
    if path:
        given = _from_file(path, read_file)
        given.unread_variables = list(variables)
        if names := [f"--{name}" for name in flags.settings if name in NAMES and name != "config-file"]:
            given.ignored.append(
                f"as in etcd, these flags are ignored because --config-file is given: {' '.join(names)}"
            )
        given.settings |= {name: setting for name, setting in flags.settings.items() if name in OWN_OPTIONS}
        return given
    for variable, text in variables.items():
        written = variable.removeprefix(_PREFIX).lower().replace("_", "-")
        name = written.removeprefix(EXPERIMENTAL)
        if name not in NAMES or not variable.isupper():
            flags.unrecognized.append(variable)
        elif (flag := flags.settings.get(name)) is not None and flag.kind == "flag" and flag.text != text:
            raise ConfigError(
                f"{variable} and --{flags.written[name]} have different values: as in etcd, set only one of them"
            )
        else:
            flags.add(written, Setting(text, "environment", f"from {variable}"))
    return flags


def _from_file(path: str, read_file: Callable[[str], str]) -> Given:
    try:
        items = read_yaml(read_file(path))
    except (OSError, ValueError) as error:
        raise ConfigError(f'--config-file is "{path}"; it cannot be read: {error}') from None
    # Unlike `coord serve`, do not advise passing --data-dir here: etcd's flags are ignored when a config file is given.
    if not items and (problems := empty_file_problems(path, "default.etcd", "set data-dir in it")):
        raise ConfigError(*problems)
    given = Given()
    for key, written, text in items:
        if written.removeprefix(EXPERIMENTAL) in NAMES - {"config-file"}:
            given.add(written, Setting(text, "file", f"from {key} in {path}"))
        else:
            given.unrecognized.append(key)
    return given
