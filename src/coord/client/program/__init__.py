"""What the client owes the program that it runs in: clear errors, a quiet log, a quick import and a safe fork."""
