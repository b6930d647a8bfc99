"""Records which client made each revision (its author), and answers queries about that.

The record is not replicated. Only the member that received a write knows the client's name and address, so each member
keeps its own record, and a query goes to all of them. Read `recorder.py` first. It packs authors into the pages of
`page.py`, which a worker thread writes to the ring buffer of `file.py`. `lookup.py` serves the requests.
"""
