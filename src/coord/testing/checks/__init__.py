"""What a simulation records and checks: the history of clients, the committed entries, and durability."""
