"""import_export."""
