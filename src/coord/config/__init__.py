"""The options of `coord serve`: how they are declared, read and validated.

Start with `serve.py`, where `ServeConfig` declares every option with its default and its help, and where combinations
of options are checked. `loading.py` merges a TOML file, environment variables and flags into a `ServeConfig`.
`parse.py` and `addresses.py` parse single values, and `etcd/` translates etcd's own settings for `coord etcd`.
"""

from __future__ import annotations

from coord.config.addresses import Url, parse_url, parse_urls
from coord.config.loading import load, read_file
from coord.config.options import Option
from coord.config.parse import QUOTA_OFF
from coord.config.serve import OPTIONS, ServeConfig

__all__ = ["OPTIONS", "QUOTA_OFF", "Option", "ServeConfig", "Url", "load", "parse_url", "parse_urls", "read_file"]
