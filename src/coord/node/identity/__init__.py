"""The defence against wiped, cloned and rolled-back disks (S1). docs/internals/disk_rollback.md has the protocol."""
