"""What a simulation records and checks: the history of clients, the committed entries, and durability.

Read `history.py` first, which records each call and watch as the clients saw it. `ledger.py` checks that all members
commit the same entries, and `durability.py` checks that votes, acknowledgements and commits would survive a power
failure.
"""
