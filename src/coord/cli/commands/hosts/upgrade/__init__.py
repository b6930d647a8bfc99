"""`coord upgrade`: status, check, finish and lower."""
