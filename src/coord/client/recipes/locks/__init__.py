"""Recipes that own a name under a lease. A lock needs `lease/`, `lock/` and `session_pool/`."""
