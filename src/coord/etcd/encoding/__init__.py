"""The messages of etcd's API, and their two encodings: protobuf for gRPC, and JSON."""
