"""Static tokens: ``--token-auth-file``, a CSV file with token, user name, UID and (quoted) groups.

Source: k8s.io/apiserver/pkg/authentication/token/tokenfile/tokenfile.go.
"""

import csv
import logging
from pathlib import Path

from control_plane.apiserver import request
from control_plane.apiserver.authentication import interface

log = logging.getLogger(__name__)

_COLUMNS = 3


class TokenFileAuthenticator:
    """Looks up tokens in a static table."""

    def __init__(self, users: dict[str, request.UserInfo]) -> None:
        self._users_by_token = users

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        user = self._users_by_token.get(token)
        return None if user is None else interface.TokenResult(user, audiences)


def load(path: str) -> TokenFileAuthenticator:
    """Reads the token file.

    Raises: OSError, ValueError for a line with too few columns.
    """
    users: dict[str, request.UserInfo] = {}
    text = Path(path).read_text()
    lines = [line for line in text.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    for number, record in enumerate(csv.reader(lines, skipinitialspace=True), 1):
        if len(record) < _COLUMNS:
            raise ValueError(
                f"token file '{path}' must have at least {_COLUMNS} columns (token, user name, user uid), "
                f"found {len(record)}"
            )
        token, name, uid = record[:_COLUMNS]
        if not token:
            log.warning("empty token has been found in token file '%s', record number '%d'", path, number)
            continue
        if token in users:
            log.warning("duplicate token has been found in token file '%s', record number '%d'", path, number)
        groups = tuple(record[_COLUMNS].split(",")) if len(record) > _COLUMNS and record[_COLUMNS] else ()
        users[token] = request.UserInfo(name, uid, groups)
    return TokenFileAuthenticator(users)
