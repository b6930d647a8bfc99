"""Links between members: who dials, who is accepted, and what a link carries."""
