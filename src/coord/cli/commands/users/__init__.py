"""The commands for users, their limits and their certificates."""
