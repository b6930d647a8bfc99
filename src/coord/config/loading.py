"""Loads options from a TOML file, the environment and flags. Each of these overrides the one before."""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from coord.config.etcd.data_directory import has_member
from coord.config.options import ENVIRONMENT_PREFIX, Option
from coord.config.quantities import duration_ms
from coord.config.serve import OPTIONS, ServeConfig, check
from coord.errors import ConfigError
from coord.files.text_file import decode_text, parse_toml
from coord.limits import KIB
from coord.text.durations import duration_text
from coord.text.printable import join_lines
from coord.text.redaction import hide_login, refuse_secret

_BY_NAME: Final = {option.name: option for option in OPTIONS}
_HOUR_MS: Final = 3_600_000
_NUMBERS_IN_ETCD: Final = {
    "heartbeat-interval": _HOUR_MS,
    "election-timeout": _HOUR_MS,
    "auth-token-ttl": 24 * _HOUR_MS,
    "auto-compaction-retention": 168 * _HOUR_MS,
}
"""The durations that etcd's config files usually give as bare numbers. Such a number causes no warning about a missing
unit, as long as it amounts to at most this many milliseconds."""
_FILE_BYTES_MAX: Final = 256 * KIB
_PROBLEMS_MAX: Final = 50
_YAML_LINE: Final = re.compile(r"""^[ {]*+["']?[a-z][\w-]*+["']? *+:""", re.MULTILINE)
_CLIENT_VARIABLES: Final = frozenset(
    ENVIRONMENT_PREFIX + name
    for name in (
        "ENDPOINTS",
        "PROFILE",
        "FOLLOW_MEMBERS",
        "NAMESPACE",
        "COMMAND_TIMEOUT",
        "DIAL_TIMEOUT",
        "WRITE_OUT",
        "HEX",
        "DEBUG",
        "CACERT",
        "CERT",
        "KEY",
        "USER",
        "PASSWORD",
        "INSECURE_SKIP_TLS_VERIFY",
        "CLIENT_NAME",
        "DEFAULT_FENCE",
        "LOCK_KEY",
        "LOCK_REV",
        "ONCE_ID",
        "QUEUE_ATTEMPT",
        "RENDER_FILE",
    )
)
"""Variables that client commands read, or set for the program that they run. They are not typos."""
_WATCH_COMMAND_PREFIX: Final = ENVIRONMENT_PREFIX + "WATCH_"
"""The prefix of the variables that `coord watch -- COMMAND` sets for its command. That command may start a node, which
must not report them as typos."""


@frozen
class Setting:
    """An option's text and where it came from."""

    text: str
    kind: str
    place: str

    def __str__(self) -> str:
        return hide_login(f'"{self.text}" ({self.place})', self.text)


def read_file(path: str) -> str:
    """Return the text of a file of settings. Raises `OSError` and `ValueError`."""
    with Path(path).open("rb") as file:
        data = file.read(_FILE_BYTES_MAX + 1)
    if len(data) > _FILE_BYTES_MAX:
        raise ValueError(
            f"the file is larger than {_FILE_BYTES_MAX // KIB} KiB, which is too large for a configuration file; check "
            "the path"
        )
    return decode_text(data)


def load(flags: Mapping[str, object], environ: Mapping[str, str], read_file: Callable[[str], str]) -> ServeConfig:
    """Return the checked configuration.

    `flags` maps option names, without the leading `--`, to what was given; None stands for not given. An empty variable
    counts as unset, as with etcd. `read_file` returns a file's text. Raises `ConfigError` that lists the mistakes, one
    a line: the option, its value, where that was set, and what is allowed.
    """
    settings, problems = _gather(flags, environ, read_file)
    return config_of(
        settings,
        problems,
        unrecognized=unrecognized_variables(environ, OPTIONS),
        etcd_variables=tuple(sorted(name for name, text in environ.items() if name.startswith("ETCD_") and text)),
        without_effect=("feature-gates",) if "feature-gates" in settings else (),
    )


def config_of(settings: Mapping[str, Setting], earlier_problems: Iterable[str] = (), **notes: Any) -> ServeConfig:
    """Parse and validate the settings, and return the configuration.

    `notes` are values for the fields of `ServeConfig` that are not options. Raises a `ConfigError` that lists
    `earlier_problems` and every invalid value. Combinations of options are checked only if there are none of those.
    """
    values: dict[str, Any] = {}
    problems = list(earlier_problems)
    for name, setting in settings.items():
        option = _BY_NAME[name]
        try:
            refuse_secret(f"--{name} ({setting.place})", setting.text)
        except ValueError as error:
            problems.append(str(error))
            continue
        try:
            if name == "auto-compaction-retention":
                values[option.attribute] = _retention(settings.get("auto-compaction-mode"), setting.text)
            else:
                values[option.attribute] = option.parse(setting.text)
        except ValueError as error:
            problems.append(f"--{name} is {setting}; expected {error}")
    if problems:
        raise ConfigError(join_lines(problems))
    sources = {name: setting.kind for name, setting in settings.items()}
    config = ServeConfig(**values, **notes, sources=sources, without_unit=_without_unit(settings, values))
    problems = [_explain(name, text, settings) for name, text in check(config)]
    if problems:
        raise ConfigError(join_lines(problems))
    return config


def _without_unit(settings: Mapping[str, Setting], values: Mapping[str, Any]) -> tuple[tuple[str, str, str], ...]:
    """Return the name, the given text and the interpretation of each duration that lacks a unit and needs a warning."""
    found = []
    for name, setting in settings.items():
        option = _BY_NAME[name]
        is_periodic = name == "auto-compaction-retention" and values.get("auto_compaction_mode") != "revision"
        if (option.unit == "_ms" or is_periodic) and setting.text.isdigit() and (ms := values[option.attribute]):
            is_usual = name in _NUMBERS_IN_ETCD and ms <= _NUMBERS_IN_ETCD[name]
            if not is_usual:
                found.append((name, setting.text, f"{ms / 1000}s" if ms % 1000 else duration_text(ms)))
    return tuple(found)


def _gather(
    flags: Mapping[str, object], environ: Mapping[str, str], read_file: Callable[[str], str]
) -> tuple[dict[str, Setting], list[str]]:
    """Return each option's setting from the source with the highest precedence, and the errors found while reading."""
    settings: dict[str, Setting] = {}
    problems = [f"--{name} is not a known option{_suggestion(name)}" for name in flags if name not in _BY_NAME]
    for option in OPTIONS:
        given = flags.get(option.name)
        if given is not None:
            settings[option.name] = Setting(_as_text(given, option.name), "flag", "given as a flag")
        elif text := environ.get(option.variable, "").strip(_trimmed(option.name)):
            settings[option.name] = Setting(text, "environment", f"from {option.variable}")
    file = settings.get("config-file")
    if file is not None:
        text = ""
        try:
            text = read_file(file.text)
            document = parse_toml(text)
        except (OSError, ValueError) as error:
            return settings, [
                *problems,
                f"--config-file is {file}; it cannot be read: {error}{_yaml_hint(text)}",
            ]
        if not document and "data-dir" not in settings:
            problems += empty_file_problems(file.text, ServeConfig().data_dir, "give --data-dir")
        for name, value in document.items():
            if len(problems) == _PROBLEMS_MAX:
                break
            if name not in _BY_NAME or name == "config-file":
                problems.append(f"{file.text}: {name} is not a known option{_suggestion(name)}")
            elif not all(map(_is_plain, value if isinstance(value, list) else [value])):
                problems.append(f"{file.text}: {name} must be a string, a number, true or false, or a list of those")
            else:
                settings.setdefault(name, Setting(_as_text(value, name), "file", f"from {file.text}"))
    return settings, problems


def empty_file_problems(file: str, default_dir: str, advice: str) -> list[str]:
    """Return the error message for an empty config file, or none if the default data directory already has a member.

    A failed template or a full disk can leave the file empty. The node would then start with the defaults, and create a
    new, empty cluster instead of using its real data.
    """
    if has_member(default_dir):
        return []
    return [
        f"{file} has no settings, so the node would create a new, empty cluster in {default_dir}: restore that file, "
        f"or {advice}"
    ]


def check_place_of_new_member(config: ServeConfig, environ: Mapping[str, str]) -> None:
    """Raise `ConfigError` if a new member would be made in a place that its config file does not clearly name.

    A relative or absent `data-dir` starts at the working directory. A node that is started from the wrong directory
    would miss its data, and create an empty cluster without authentication at the old address.
    """
    if not config.config_file or config.sources.get("data-dir", "file") != "file" or has_member(config.data_dir):
        return
    here = os.path.realpath(config.data_dir)
    beside = os.path.realpath(Path(config.config_file).parent / config.data_dir)
    # A service that runs in its `StateDirectory=`, as the shipped unit does, has the same directory at every start.
    state_directories = filter(None, environ.get("STATE_DIRECTORY", "").split(":"))
    if here == beside or any(here == os.path.realpath(Path(one, config.data_dir)) for one in state_directories):
        return
    has = f'the relative data-dir "{config.data_dir}"' if "data-dir" in config.sources else "no data-dir"
    raise ConfigError(
        f"{config.config_file} has {has}, so the node would start as a new, empty member in {here}, although that "
        f"path means {beside} in the file's directory: set data-dir in the file to the absolute path of this member's "
        "data, or give --data-dir"
    )


def _yaml_hint(text: str) -> str:
    if _YAML_LINE.search(text) is None:
        return ""
    return '; it looks like YAML, but must be TOML, such as name = "n1". To use an etcd YAML file, run `coord etcd`'


def _is_plain(value: object) -> bool:
    return not isinstance(value, list | dict) and not (isinstance(value, int) and value.bit_length() > 128)


def _trimmed(name: str) -> str | None:
    """Return the argument for `str.strip` on an option's value.

    Surrounding whitespace is stripped (None), except from `--data-dir`, `--config-file` and `--backup-dir` (""), where
    stripping it could select another path.
    """
    return "" if name in ("data-dir", "config-file", "backup-dir") else None


def _as_text(value: object, name: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, list | tuple):
        return ",".join(str(item) for item in value)
    return str(value).strip(_trimmed(name))


def _suggestion(name: str) -> str:
    if name.replace("_", "-") == "force-new-cluster":
        return "; to force a new cluster, run 'coord recover' once instead"
    close = difflib.get_close_matches(name.replace("_", "-"), _BY_NAME, 1)
    return f"; did you mean {close[0]}?" if close else "; `coord serve --help` lists all options"


def unrecognized_variables(environ: Mapping[str, str], options: Iterable[Option]) -> tuple[str, ...]:
    """Return the names of the `COORD_…` variables that belong neither to one of `options` nor to client commands."""
    known = {option.variable for option in options} | _CLIENT_VARIABLES
    ours = (name for name in environ if name.startswith(ENVIRONMENT_PREFIX))
    return tuple(sorted(name for name in ours if name not in known and not name.startswith(_WATCH_COMMAND_PREFIX)))


def _retention(mode: Setting | None, text: str) -> int:
    """Parse `--auto-compaction-retention` as etcd does: a plain number is hours, or revisions in revision mode."""
    if mode is not None and mode.text.lower() == "revision":
        if not (text.isascii() and text.isdigit()):
            raise ValueError("a number of revisions, since --auto-compaction-mode is revision")
        return int(text)
    try:
        return duration_ms(text, plain_ms=_HOUR_MS)
    except ValueError as error:
        raise ValueError(f"{error}; a number without a unit means hours") from None


def _explain(name: str, allowed: str, settings: Mapping[str, Setting]) -> str:
    setting = settings.get(name)
    return f"--{name} is {setting or f'{_BY_NAME[name].default} (by default)'}; {allowed}"
