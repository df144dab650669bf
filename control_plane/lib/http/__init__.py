"""HTTP/1.1 on httptools for components: a client with a connection pool, and a server for their small pages.

Own code because every component of a node carries it: an aiohttp client and server cost 11 MB of each
process, this package hardly any. The API server's protocol has other demands and lives in ``apiserver.http``.
"""
