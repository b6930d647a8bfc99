"""What the pages state, checked against the code: links, figures, limits, types and messages."""
