"""The Container Runtime Interface (CRI): generated messages, a client and immutable state types."""
