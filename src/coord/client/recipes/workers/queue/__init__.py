"""A FIFO queue."""
