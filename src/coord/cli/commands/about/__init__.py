"""The commands about `coord` itself."""
