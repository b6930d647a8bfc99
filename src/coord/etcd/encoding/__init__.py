"""The messages of etcd's API, and their two encodings: protobuf for gRPC, and JSON.

Read `schema.py` first: it declares every message, and explains that a decoded message is a plain list of field values.
`base.py` defines the `Encoding` interface, which `protobuf.py` and `json.py` implement. `chunked.py` encodes large
responses piece by piece.
"""
