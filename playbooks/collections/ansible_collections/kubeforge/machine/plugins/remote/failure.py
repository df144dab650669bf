"""The exception with which a remote program reports an error to the user."""

from __future__ import annotations


class Failure(Exception):
    """A task failed. The message has a one-line cause, optionally followed by command output."""
