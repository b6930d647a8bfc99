"""How a client finds its cluster and stays connected: endpoints, profiles and logins."""
