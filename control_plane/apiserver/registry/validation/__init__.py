"""Validates built-in kinds with upstream's field paths and messages, without modifying objects."""
