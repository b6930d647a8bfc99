"""The options of `coord serve`: their table, their sources, and the checked `ServeConfig`."""

from __future__ import annotations

from coord.config.addresses import Url, parse_url, parse_urls
from coord.config.load import load, read_file
from coord.config.options import Option
from coord.config.parse import QUOTA_OFF
from coord.config.serve import OPTIONS, ServeConfig

__all__ = ["OPTIONS", "QUOTA_OFF", "Option", "ServeConfig", "Url", "load", "parse_url", "parse_urls", "read_file"]
