"""Backups and archives of real nodes, and the clusters that are restored or recovered from them."""
