"""What a node's process does with its settings: logs them, gives them to the node, and reloads them at SIGHUP."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from coord.config import OPTIONS, QUOTA_OFF, ServeConfig
from coord.errors import ConfigError
from coord.node.core.listing import Listing
from coord.observe.event_spec import Level
from coord.observe.log import Log


def log_settings(config: ServeConfig, log: Log) -> None:
    """Log where the settings came from, and warn about those that are ignored or unsafe (S42)."""
    by_source = {
        source: sorted(option for option, where in config.sources.items() if where == source)
        for source in ("flag", "environment", "file")
    }
    log(
        "config.options.loaded",
        flags=by_source["flag"],
        environment=by_source["environment"],
        file=by_source["file"],
    )
    for name in config.unrecognized:
        log("config.variable.unrecognized", name=name)
    if config.etcd_variables:
        log("config.variables.ignored", names=list(config.etcd_variables))
    for name, text, meaning in config.without_unit:
        log("config.unit.assumed", name=name, given=text, means=meaning)
    if config.without_effect:
        log("config.settings.ignored", names=list(config.without_effect))
    # Warn about each address at which other machines can connect without a certificate. On the peer port, only
    # mandatory TLS with a trusted CA distinguishes a member from anybody else.
    peer_urls = () if config.peer_trusted_ca_file and config.is_peer_tls_required else config.listen_peer_urls
    client_urls = [url for url in config.listen_client_urls if not (url.is_tls and config.trusted_ca_file)]
    for url in (*client_urls, *peer_urls):
        if not url.is_loopback:
            log("config.bind.exposed", url=str(url))


def node_options(config: ServeConfig) -> dict[str, Any]:
    """Return the keyword arguments for the node's `Options` that come from the configuration."""
    periodic = config.auto_compaction_mode == "periodic"
    return dict(  # noqa: C408  # they are keyword arguments
        listing=Listing.of(config.initial_advertise_peer_urls, config.initial_cluster),
        listen_urls=tuple(str(url.plain) for url in config.listen_peer_urls),
        heartbeat_s=config.heartbeat_interval_ms / 1000,
        election_s=config.election_timeout_ms / 1000,
        suspicion_s=config.suspicion_timeout_ms / 1000,
        max_request_bytes=config.max_request_bytes,
        max_txn_ops=config.max_txn_ops,
        quota_bytes=0 if config.quota_backend_bytes == QUOTA_OFF else config.quota_backend_bytes,
        compacts_before_quota=config.auto_compaction_before_quota,
        compaction_mode=config.auto_compaction_mode,
        compaction_retention=config.auto_compaction_retention / 1000 if periodic else config.auto_compaction_retention,
        snapshot_count=config.snapshot_count,
        hash_check_interval_s=config.corrupt_check_time_ms / 1000,
        progress_interval_s=config.watch_progress_notify_interval_ms / 1000,
        finish_upgrade_after_s=config.finish_upgrade_after_ms / 1000,
        backup_directory=Path(config.backup_dir).absolute() if config.backup_dir else None,
        backup_interval_s=config.backup_interval_ms / 1000,
        backups_kept=config.backup_keep,
        has_peer_tls=bool(config.peer_trusted_ca_file) and config.peer_tls == "require",
        token_life_s=config.auth_token_ttl_ms / 1000,
        is_audited=config.audit,
        is_audit_strict=config.audit_strict,
        records_authors=config.record_authors,
        archive=Path(config.archive_dir).absolute() if config.archive_dir else None,
        founds_newest=True,
    )


def reload_settings(running: ServeConfig, load_again: Callable[[], ServeConfig], log: Log) -> None:
    """Reload the settings after SIGHUP (S42).

    Only `log-level` takes effect. Other changes are logged as needing a restart, and invalid settings change nothing.
    """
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
