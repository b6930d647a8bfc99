"""A real node with the largest `--max-request-bytes`."""

from __future__ import annotations

from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import grpc
import pytest

import coord
from coord.errors import InvalidArgument
from coord.etcd.encoding.protobuf import write
from coord.limits import MAX_REQUEST_BYTES_MAX
from tests.integration.cluster import NodeProcess


@pytest.mark.slow
def test_the_largest_request_is_written_and_watched_by_both_protocols(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path, flags=(f"--max-request-bytes={MAX_REQUEST_BYTES_MAX}",))
    value = bytes(MAX_REQUEST_BYTES_MAX - 100)
    try:
        node.start()
        with coord.connect_sync(node.endpoint) as client, grpc.insecure_channel(node.endpoint) as channel:
            first = client.put("k", value, timeout=60)
            channel.unary_unary("/etcdserverpb.KV/Put")(write("PutRequest", [b"k", value]), 60)
            with closing(HTTPConnection("127.0.0.1", node.client_port, timeout=60)) as web:
                web.request("POST", "/v3/kv/put", b'{"key": "ag==", "value": "%b"}' % b64encode(value))
                assert web.getresponse().status == 200
            with pytest.raises(InvalidArgument, match="request is too large"):
                client.put("k", bytes(MAX_REQUEST_BYTES_MAX), timeout=60)
            with client.watch("k", since=first + 1, prev_kv=True) as watch:
                (event,) = next(iter(watch)).events
            assert event.prev_kv is not None
            assert len(event.kv.value) == len(event.prev_kv.value) == len(value)
    finally:
        node.cleanup()
