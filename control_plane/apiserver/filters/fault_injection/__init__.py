"""Injects rare API failures so that clients can be tested against them. Loaded by ``--faults``."""
