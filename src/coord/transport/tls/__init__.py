"""TLS for the connections of clients and members.

Read `context.py` first: it builds SSL contexts from certificate files, and reloads them when the files change.
`socket.py` has the non-blocking socket that encrypts a link. The other modules mostly extract details from certificates
and CRLs that Python's `ssl` module does not expose.
"""
