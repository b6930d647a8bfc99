"""The rows of `wide.py`, by subject, and what they need to run and to be printed."""
