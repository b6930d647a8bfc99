"""What all parts of a node share: its loop, options and states, their interfaces, and requests with their replies."""
