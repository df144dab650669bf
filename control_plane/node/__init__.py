"""The programs that run on every node."""
