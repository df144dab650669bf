"""Raw responses to an HTTP probe, after each of which the server closes the connection."""

OK = b"HTTP/1.1 200 OK\r\n"
_BODY = b"Content-Length: 2\r\n\r\nok"
_CHUNKED = b"Transfer-Encoding: chunked\r\n"
_CHUNKS = b"\r\n2\r\nok\r\n0\r\n\r\n"

ACCEPTED = {
    "plain": OK + _BODY,
    "line-feeds": b"HTTP/1.0 200 OK\nServer: sh\n\nok",
    "no-reason": b"HTTP/1.1 299\r\n" + _BODY,
    "padded-status": b"HTTP/1.1   200  \x01\r\n" + _BODY,
    "version-2": b"HTTP/2.0 200 OK\r\n" + _CHUNKED + _CHUNKS,
    "interim": b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nLink: </a>\r\n\r\n" + OK + _BODY,
    "equal-lengths": OK + b"content-length:2 \r\n" + _BODY,
    "length-with-chunks": OK + b"Content-Length: 9\r\n" + _CHUNKED + _CHUNKS,
    "spaces-in-names": OK + b"Content-Length : 9\r\nMade With: sh\r\n\r\nok",
    "folded": OK + b"Vary: a,\n\tb,\r\n \r\n c\r\n" + _BODY,
    "latin-1": OK + b"Server: \xe9\r\nEmpty:\r\n" + _BODY,
    "surplus": OK + _BODY + b"\r\nand more",
    "no-content": b"HTTP/1.1 204 No Content\r\n" + _CHUNKED + b"\r\nnonsense",
    "chunk-extras": OK + _CHUNKED.upper() + b"\r\n1;a=b\r\no\r\n01 \t\r\nk\r\n0\r\nA: b\r\n\r\n",
    "old-version-chunks": b"HTTP/1.0 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\nok",
    "broken-beyond-limit": OK + b"Content-Length: 99999\r\n\r\n" + b"ok" * 5120,
}
REJECTED = {
    "nothing": b"",
    "banner": b"SSH-2.0-OpenSSH\r\n",
    "words": b"all is well",
    "blank-first": b"\r\n" + OK + _BODY,
    "lower-case-version": b"http/1.1 200 OK\r\n" + _BODY,
    "short-version": b"HTTP/2 200 OK\r\n" + _BODY,
    "long-code": b"HTTP/1.1 200OK\r\n" + _BODY,
    "unfinished-head": OK,
    "no-colon": OK + b"ok\r\n\r\n",
    "indented-first": OK + b" A: b\r\n" + _BODY,
    "bad-name": OK + b"A(b): c\r\n" + _BODY,
    "no-name": OK + b": c\r\n" + _BODY,
    "control-character": OK + b"A: \x01\r\n" + _BODY,
    "different-lengths": OK + b"Content-Length: 02\r\n" + _BODY,
    "signed-length": OK + b"Content-Length: +2\r\n\r\nok",
    "empty-length": OK + b"Content-Length:\r\n\r\nok",
    "identity": OK + b"Transfer-Encoding: identity\r\n" + _BODY,
    "chunked-twice": OK + _CHUNKED * 2 + _CHUNKS,
    "bad-trailer": OK + b"Trailer: a, content-length\r\n" + _CHUNKED + _CHUNKS,
    "switching": b"HTTP/1.1 101 Switching Protocols\r\n\r\n",
    "unavailable": b"HTTP/1.1 503 Busy\r\n" + _BODY,
}
#: The head is valid, so a probe is inconclusive and a hook succeeds.
BROKEN_BODIES = {
    "short-body": OK + b"Content-Length: 3\r\n\r\nok",
    "chunk-line-feeds": OK + _CHUNKED + b"\r\n2\nok\n0\n\n",
    "chunk-too-long": OK + _CHUNKED + b"\r\n1\r\nok\r\n0\r\n\r\n",
    "chunk-size": OK + _CHUNKED + b"\r\nok\r\n",
    "no-last-chunk": OK + _CHUNKED + b"\r\n2\r\nok\r\n",
    "no-trailer": OK + _CHUNKED + b"\r\n2\r\nok\r\n0\r\n",
}
