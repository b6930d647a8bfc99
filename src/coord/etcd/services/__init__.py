"""The calls of etcd's API. `unary` lists those that map to one request, and `handler_table` those with a handler."""
