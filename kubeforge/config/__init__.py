"""Typed cluster settings. `schema` defines them, and `decode` parses them strictly.

Uses: state.
"""
