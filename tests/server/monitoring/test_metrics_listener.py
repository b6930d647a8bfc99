"""The port for monitors, with TLS."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import trio
import trustme

from coord.config import Url
from coord.observe.log import RecordingLog
from coord.server.monitoring.metrics_listener import MetricsListener
from coord.transport.http import HttpResponse
from coord.transport.tls.context import Tls
from tests.server.tls.test_settings import files_of, node_with


def test_metrics_need_a_certificate_and_health_checks_do_not(tmp_path: Path) -> None:
    files = files_of(tmp_path, trustme.CA(), "127.0.0.1")
    tls = node_with(files, **{"listen-metrics-urls": "https://127.0.0.1:0"}).metrics
    listener = MetricsListener(RecordingLog(), tls.context, True, pages=lambda _: HttpResponse(200, b""))
    (url,) = listener.listen([Url("127.0.0.1", 0, is_tls=True)])

    def status_of(path: str, client: Tls) -> int:
        with closing(HTTPSConnection(url.host, url.port, context=client.context())) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                return response.status

    async def test() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listener.serve)
            probe = Tls(ca_file=files.ca_file)
            asked = [("/livez", probe), ("/metrics", probe), ("/metrics", files), ("/v3/kv/range", files)]
            assert [await trio.to_thread.run_sync(status_of, *one) for one in asked] == [200, 403, 200, 404]
            nursery.cancel_scope.cancel()

    with closing(listener):
        trio.run(test)
