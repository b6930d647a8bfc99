"""Records who made each revision, and answers questions about that.

The record is not replicated state. Only the member that took a write knows the client's name and address, so each
member keeps a record of its own, and a question goes to all of them. Read `recorder.py` first. It packs authors into
the pages of `page.py`, which a worker writes to the ring of `file.py`. `lookup.py` serves the requests.
"""
