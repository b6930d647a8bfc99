"""The engine of `coord import`: writes keys, leases, users and roles to a running cluster, all or nothing."""
