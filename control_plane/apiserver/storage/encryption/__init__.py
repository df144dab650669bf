"""Encryption at rest.

``configuration`` reads the file, ``providers`` builds a chain of ciphers for each resource, ``kms`` calls KMS
plugins, and ``transformer`` is the reloadable interface for the store.
"""
