"""Implements for asyncio what links and clients need from an event loop. Names and meanings are those of Trio."""
