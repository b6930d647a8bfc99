"""Answers who, what and why: what one node says about the whole cluster."""
