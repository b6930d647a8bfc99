"""What real nodes tell about themselves: logs, metrics, health and explanations."""
