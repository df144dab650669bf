"""A small client for S3-compatible object stores: files in and out, in parts that fit into memory.

For both packages; cluster machines install nothing for it.
"""
