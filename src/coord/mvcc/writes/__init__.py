"""What a write does: from its admission to the changes of keys and the recorded answer."""
