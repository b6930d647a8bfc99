"""The gateway for etcd's clients. It translates their gRPC and JSON calls into the requests of coord's own clients."""
