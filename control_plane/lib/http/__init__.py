"""A small HTTP/1.1 client and server on httptools.

Every node component loads them, and aiohttp would add 11 MB to each process. The API server uses the client
protocol too, but has its own server in ``apiserver.http``.
"""
