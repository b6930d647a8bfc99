"""Recipes that follow keys: the owner of an election, the instances of a service, and settings."""
