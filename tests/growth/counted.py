"""Runs a module as `python -m` does, and tells whoever connects to a socket how many calls it has made.

Usage: counted.py SOCKET -m MODULE [ARGUMENT...]
"""

import cProfile
import runpy
import socket
import sys
import threading

_profile = cProfile.Profile(subcalls=False)


def _serve(listener: socket.socket) -> None:
    while True:
        with listener.accept()[0] as connection:
            calls = sum(entry.callcount for entry in _profile.getstats())
            connection.sendall(b"%d" % calls)


if __name__ == "__main__":
    _, path, _, *sys.argv = sys.argv
    listener = socket.create_server(path, family=socket.AF_UNIX)
    threading.Thread(target=_serve, args=(listener,), daemon=True).start()
    _profile.enable()  # It covers all threads.
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
