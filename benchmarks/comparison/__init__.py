"""The groups of rows that `compare.py` measures, and what they share."""
