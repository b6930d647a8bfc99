"""A node's clients, whatever their protocol: their limits, logins and replies."""
