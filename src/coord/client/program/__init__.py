"""What the client owes the program that it runs in: clear errors, a quiet log and a quick import."""
