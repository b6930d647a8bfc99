"""The engine of `coord mirror`, which `coord import` also uses to follow a running etcd.

`preflight` checks both sides, `engine` copies, and `cutover` ends a mirror. `key_filter` says which keys are copied.
"""
