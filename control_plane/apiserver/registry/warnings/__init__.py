"""Warnings for objects that are valid but deprecated or probably wrong.

Each function takes the new object and the old one, or None, and returns texts for ``Warning`` headers.
"""
