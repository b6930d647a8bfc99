"""The part of the catalogue that is about TLS and the audit. See `events`."""

from __future__ import annotations

from typing import Final

from coord.observe.event_spec import Collector, Kind

INT, FLOAT, BOOL, TEXT, TEXTS, ID, IDS, KEY = Kind

SECURITY_EVENTS: Final = Collector()
_warn = SECURITY_EVENTS.warn

_warn(
    "tls.certificate.ending",
    "A certificate of this node, an authority or a list of revoked ones ends soon or does not count now (0 days). "
    "Replace its files: the node reads them again by itself.",
    file=TEXT,
    used_for=TEXT,
    days=INT,
)
_warn(
    "tls.files.refused",
    "New files for TLS cannot be used, or not be made. The node goes on with what it read before.",
    reason=TEXT,
)
_warn(
    "tls.key.slow",
    "With this key, each new client holds up the node several times as long as with P-256, which `coord cert` makes.",
    file=TEXT,
    kind=TEXT,
)
_warn(
    "tls.setting.weak",
    "TLS protects less than it could here. The node says so at its start, and every hour.",
    reason=TEXT,
)
_warn(
    "client.write.postponed",
    "The log takes no lines, so `--audit-strict` refuses writes at this node. Free the log's disk, or mend its reader.",
    limited=True,
    peer=TEXT,
)
