"""Names that workers share evenly."""
