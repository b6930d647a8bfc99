"""Network connections that carry whole messages: WebSockets and HTTP/2, over TCP or TLS.

This package moves messages as bytes and does not decode them. Read `link.py` first: it defines `Link`, the interface
that the layers above use. `socket_stream.py` has the buffering, pings and timeouts that all links over a socket share.
On the server side, `listener.py` accepts connections and `http.py` decides which protocol each of them speaks.
"""
