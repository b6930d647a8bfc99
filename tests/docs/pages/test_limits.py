"""The figures of the page on limits are those of the code."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

import pytest

from coord.limits import GIB, KIB, MIB

PAGE = (Path(__file__).parents[3] / "docs/reference/limits.md").read_text(encoding="utf-8")
UNITS = {"KiB": KIB, "MiB": MIB, "GiB": GIB, "hours": 3_600, "days": 86_400}
ROWS = {
    "the whole store": "QUOTA_BACKEND_BYTES_DEFAULT",
    "one request": "MAX_REQUEST_BYTES_DEFAULT MAX_REQUEST_BYTES_MAX",
    "the operations of a transaction": "MAX_TXN_OPS_DEFAULT",
    "the [connections]": "CONNECTIONS_MAX",
    "the nesting of a transaction": "TXN_DEPTH_MAX",
    "a transaction together": "CBOR_ITEMS_MAX",
    "the keys that a transaction": "TXN_SCANNED_KEYS_SPARE",
    "the values that a transaction copies": "ENTRY_COPIED_BYTES_MAX",
    "the puts of one": "PUTS_AT_ONCE_MAX",
    "the keys of one `update_together`": "client.updates.together:KEYS_MAX",
    "the period of a rate": "client.updates.buckets:_PERIOD_S_MAX",
    "the keys that one `revert`": "REVERT_KEYS_MAX",
    "all open imports": "IMPORT_BYTES_MAX",
    "a [counter]": "client.updates.counter_values:DIGITS_MAX",
    "the TTL of a lease": "LEASE_TTL_S_MAX",
    "the revisions whose time": "SPANS_MAX",
    "the holders and waiters": "LOCK_CONTENDERS_MAX",
    "the names of one": "client.fence:FENCES_MAX",
    "the waiters of all locks": "LOCK_WAITERS_MAX",
    "the tasks of one client": "client.recipes.lock.sharers:SESSIONS_MAX",
    "the parties": "client.recipes.barrier:PARTIES_MAX",
    "the partitions": "client.recipes.partitions:NAMES_MAX",
    "the name of a job": "client.work_keys.records:NAME_BYTES_MAX",
    "a cron expression": "client.recipes.jobs.periods:_EXPRESSION_CHARACTERS_MAX",
    "the delay of": "client.work_keys.queue_keys:DELAY_S_MAX",
    "the `concurrency`": "client.recipes.supervisor.routines:CONCURRENCY_MAX",
    "the name of a service": "client.recipes.registration.instances:SERVICE_BYTES_MAX",
    "the address of an": "protocol.services:ADDRESS_CHARACTERS_MAX protocol.services:DOCUMENT_BYTES_MAX",
    "users": "USERS_MAX",
    "roles": "USERS_MAX",
    "the name of a user": "USER_NAME_BYTES_MAX",
    "a password |": "protocol.access.passwords:PASSWORD_BYTES_MAX LOGIN_PASSWORD_LENGTH_MAX",
    "the permissions": "PERMISSIONS_MAX",
    "the certificates": "USER_KEYS_MAX",
    "the requests of one user": "USER_WAITING_MAX USER_WAITING_BYTES_MAX",
    "a namespace": "client.connection.profile:NAMESPACE_BYTES_MAX",
    "[quotas]": "QUOTAS_MAX",
    "the prefix of a quota": "QUOTA_PREFIX_BYTES_MAX",
    "one connection": "REQUESTS_OPEN_PER_CONNECTION WATCHES_PER_CONNECTION",
    "the writes of one client": "CLIENT_WINDOW",
    "the clients whose retries": "CLIENT_RECORDS_MAX",
    "the answer to a write": "ANSWER_BYTES_KEPT",
    "the writes that wait": "PROPOSALS_PENDING_MAX PROPOSAL_BYTES_PENDING_MAX",
    "the reads that wait": "READS_PENDING_MAX",
    "the logins that wait": "LOGINS_PENDING_MAX",
    "the backups": "BACKUPS_MAX",
    "the connections to a node's port": "METRICS_CONNECTIONS_MAX",
    "learners": "LEARNERS_MAX",
    "the peer URLs": "PEER_URLS_MAX",
    "a listing of locks": "LOCK_LIST_BYTES_MAX LOCKS_LISTED_MAX",
    "a listing of connections": "LISTED_MAX",
    "the size of a message": "FRAME_BYTES_MAX",
    "the content of a message": "CBOR_DEPTH_MAX CBOR_ITEMS_MAX FRAME_REQUESTS_MAX",
    "control frames": "CONTROL_FRAMES_PER_SECOND",
    "a handshake": "HANDSHAKE_TIMEOUT_S HTTP_HEAD_BYTES_MAX",
    "a value on standard input": "cli.stdin:VALUE_BYTES_MAX",
    "a configuration file": "config.loading:_FILE_BYTES_MAX",
    "a file for `coord apply`": "declared_users.declaration:FILE_BYTES_MAX",
    "a profile": "client.connection.profile:_FILE_BYTES_MAX",
    "the addresses of": "files.host_files:SEEDS_MAX",
}
"""The constants in each row of a table, by the row's first words. A name without a module is in `limits.py`."""


@pytest.mark.parametrize("start", ROWS)
def test_a_row_has_the_figures_of_the_code(start: str) -> None:
    (row,) = [line for line in PAGE.splitlines() if line.startswith(f"| {start}")]
    found = re.findall(r"(\d+(?: \d{3})*(?:\.\d)?)(?: (\w+))?", row.split("|")[2])
    figures = {float(number.replace(" ", "")) * UNITS.get(unit, 1) for number, unit in found}
    for constant in ROWS[start].split():
        module, _, name = constant.rpartition(":")
        assert getattr(import_module(f"coord.{module or 'limits'}"), name) in figures, constant
