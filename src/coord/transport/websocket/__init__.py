"""WebSocket links (RFC 6455): frames, the link, and how to dial one. `transport/http.py` accepts them."""
