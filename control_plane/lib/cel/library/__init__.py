"""The functions that expressions may call, one module for each of upstream's libraries."""
