"""Decides what a command does: observe, decide, and ask for consent. `..plan` adds previews to the result."""
