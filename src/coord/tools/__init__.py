"""The engines that commands drive.

They know no flags and print nothing: progress goes to a callback, and a failure is a `CommandError`.
"""
