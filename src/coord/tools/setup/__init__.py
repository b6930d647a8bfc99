"""`coord init`, `join` and `invite`. docs/internals/joining.md explains the design."""
