"""`coord import` and `coord export`. Their engine is `coord.tools.importer`."""
