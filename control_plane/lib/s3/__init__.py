"""A small S3 client that transfers files in parts of bounded size.

Both packages use it, and it needs no extra dependencies on cluster machines.
"""
