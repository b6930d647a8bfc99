"""The calls of etcd's API. `unary` lists those that map to one request, and `streaming` those with a handler."""
