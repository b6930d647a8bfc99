# web.py
import logging
import uuid
from dataclasses import dataclass
from urllib.parse import parse_qsl
from wsgiref.types import StartResponse, WSGIEnvironment

import coord


@dataclass(frozen=True)
class Settings:
    quantity_max: int = 10  # the key settings/quantity_max


logging.basicConfig()
client = coord.connect_sync()
settings = client.settings("settings", Settings, cache_file="settings.json").open()
orders = client.queue("orders")


def take_order(form: dict[str, str]) -> tuple[str, str]:
    quantity = form.get("quantity", "")
    limit = settings.current.quantity_max
    if "warehouse" not in form or not quantity.isdecimal() or int(quantity) > limit:
        return "400 Bad Request", f"name a warehouse, and a quantity of at most {limit}"
    order_id = uuid.uuid4().hex
    try:
        orders.put(coord.to_json([order_id, form["warehouse"], int(quantity)]))
    except coord.errors.CoordError as error:
        return "503 Service Unavailable", str(error)
    return "202 Accepted", order_id


def app(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    status = "200 OK"
    text = f"order up to {settings.current.quantity_max}"
    if environ["REQUEST_METHOD"] == "POST":
        status, text = take_order(dict(parse_qsl(environ["QUERY_STRING"])))
    start_response(status, [("Content-Type", "text/plain")])
    return [text.encode()]
