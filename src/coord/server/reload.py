"""What SIGHUP does with a node's settings: `log-level` takes effect, and other changes are reported (S42)."""

from __future__ import annotations

from collections.abc import Callable

from coord.config import OPTIONS, ServeConfig
from coord.errors import ConfigError
from coord.observe.event_spec import Level
from coord.observe.log import Log


def reload_settings(running: ServeConfig, load_again: Callable[[], ServeConfig], log: Log) -> None:
    """Compare the settings of now with those of the start. Wrong ones change nothing."""
    try:
        new = load_again()
    except ConfigError as error:
        log("config.reload.failed", error=error)
        return
    log.set_level(Level[new.log_level.upper()])
    changed = [one.name for one in OPTIONS if getattr(new, one.attribute) != getattr(running, one.attribute)]
    if waiting := [name for name in changed if name != "log-level"]:
        log("config.restart.needed", names=waiting)
    log("config.reload.finished", log_level=new.log_level)
