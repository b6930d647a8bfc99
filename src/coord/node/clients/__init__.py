"""A node's clients, whatever their protocol: their limits and logins."""
