"""Links that carry whole messages, without decoding them: WebSockets and HTTP/2 over TCP and TLS, or in memory."""
