"""The members of the cluster: changes of the membership, their addresses, and the cluster version."""
