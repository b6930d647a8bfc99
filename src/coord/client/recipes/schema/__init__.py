"""Turns the keys of typed settings into an object of the program's own class. Pure.

Read `keys.py` first, which puts each key's value in its place. `fields.py` says what a class takes, and
`conversion.py` makes the objects.
"""
