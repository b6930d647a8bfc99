"""How queues and jobs lie in the keys, and how to count them. Pure.

The recipes write these keys, and each node reads them for its gauges. A node keeps what it has imported for good, so
nothing here imports a recipe.
"""
