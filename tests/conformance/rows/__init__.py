"""The rows of the table of etcd's semantics, by subject. `tests.conformance.table` joins them."""
