"""Event loops: Trio, asyncio and a small one for threads, behind one interface (`loop.py`)."""
