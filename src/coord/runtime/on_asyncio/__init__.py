"""The `Loop` of asyncio, with Trio's cancel scopes and nurseries."""
