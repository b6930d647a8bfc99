"""The members of the cluster: bootstrap, membership changes, readiness, and the cluster version."""
