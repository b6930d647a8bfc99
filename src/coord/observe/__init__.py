"""Observability: log events, Prometheus metrics, and notifications to systemd."""
