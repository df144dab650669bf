"""Accidents on order: what goes wrong with a real cluster once a year, for tests of those who write against
one. Only imported where ``--accidents`` asks for it."""
