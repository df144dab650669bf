"""Teaches Ansible's sudo plugin the prompt and messages of sudo-rs, which Ubuntu has since 25.10.

Ansible sends the password only after a line that starts with the prompt that it asked for. sudo-rs prints
`[sudo: PROMPT] Password: ` instead, so both would wait until Ansible reports the machine as unreachable.
"""

import re
from typing import Any

from ansible.errors import AnsibleActionFail

_WRONG_PASSWORD = ("Authentication failed, try again.", "Incorrect authentication attempt")
_MISSING_PASSWORD = ("interactive authentication is required",)
_MAX_PROMPT_BYTES = 200
_ANY_PROMPT = re.compile(rb"(?i).*\b(?:pass(?:word|phrase|code)|code|pin|token)\b.*: ?")
"""Only a line without a newline can match, which tells a prompt from a login's greeting."""


def apply(connection: Any) -> None:
    """Make the connection answer either sudo, and fail at once at a prompt that it cannot answer."""
    become = connection.become
    if not become or become.name != "sudo":
        return
    become.fail = (*type(become).fail, *_WRONG_PASSWORD)
    become.missing = (*type(become).missing, *_MISSING_PASSWORD)
    become.check_password_prompt = lambda output: has_prompt(output, become.prompt.encode())


def has_prompt(output: bytes, prompt: bytes) -> bool:
    """Return whether `output` has the requested prompt. Raises: AnsibleActionFail if it ends with another."""
    if any(line.strip().startswith((prompt, b"[sudo: " + prompt + b"]")) for line in output.splitlines()):
        return True
    last_line = output.rpartition(b"\n")[2][-_MAX_PROMPT_BYTES:]
    if prompt not in last_line and _ANY_PROMPT.fullmatch(last_line):
        raise AnsibleActionFail(f"unknown sudo prompt {last_line.decode(errors='replace').strip()!r}")
    return False
