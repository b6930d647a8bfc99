"""Answers `coord explain --key`, `--lock` and `--service` from the store's history, and adds reasons from the logs."""
