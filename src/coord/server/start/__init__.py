"""What a node's process checks, and waits for, before it reads its data."""
