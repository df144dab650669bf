"""Turns the messages of a failed ssh into a cause and a remedy; pure."""

import re
from collections.abc import Mapping
from pathlib import Path

from kubeforge.config import families

_SETTINGS_HINT = "check ~/.ssh/config and the machine's ansible_ssh variables"
_NETWORK_HINT = (
    "check that the machine is running, that ansible_host and ansible_port are correct, "
    "and that no firewall blocks it"
)
_KEY_TYPES = {"ED25519": "ssh-ed25519", "RSA": "ssh-rsa"}


class LoginFailed(Exception):
    """ssh did not log in. `hint` says what to do."""

    def __init__(self, cause: str, hint: str) -> None:
        super().__init__(cause)
        self.cause = cause
        self.hint = hint


def explain_start_failure(error: OSError | ValueError) -> LoginFailed:
    """Explain why ssh could not be started."""
    if isinstance(error, ValueError):
        return LoginFailed(f"its SSH settings cannot be read: {error}", _SETTINGS_HINT)
    if isinstance(error, FileNotFoundError) and error.filename == "ssh":
        return LoginFailed("ssh is not installed on this computer", "install the package openssh-client")
    return LoginFailed(
        f"ssh cannot be started: {error}",
        "check ansible_ssh_executable, and that the state directory and TMPDIR are writable",
    )


def missing_proxy_program(program: str) -> LoginFailed:
    return LoginFailed(
        f"its SSH proxy command needs {program}, which is not installed on this computer",
        f"install {program}",
    )


def explain(messages: str, settings: Mapping[str, str], known_hosts: Path, timeout: float) -> LoginFailed:
    """Explain ssh's `messages`. `settings` is what `ssh -G` prints, and is empty if that failed too."""
    lines = [
        line.strip()
        for line in messages.splitlines()
        if line.strip() and not line.startswith(("debug", "Warning: Permanently added"))
    ] or ["ssh gave no reason"]
    if not settings:
        return LoginFailed(f"its SSH settings cannot be read: {lines[0]}", _SETTINGS_HINT)
    return (
        _explain_host_key(messages, known_hosts)
        or _explain_authentication(messages, settings)
        or _explain_connection(lines, settings, timeout)
    )


def _explain_host_key(messages: str, known_hosts: Path) -> LoginFailed | None:
    if "REVOKED HOST KEY DETECTED" in messages or re.search(r"Host key .* revoked by file", messages):
        return LoginFailed(
            "its SSH host key, or that of a jump host, is marked as revoked",
            "give the machine a new host key; see @revoked in your known_hosts files, and RevokedHostKeys",
        )
    if match := re.search(r"No \S+ host key is known for (\S+) and you have requested strict", messages):
        return LoginFailed(
            f"the SSH host key of {match[1]} is not known, and StrictHostKeyChecking or a @cert-authority "
            "entry forbids trusting a new one",
            "add its verified key to ~/.ssh/known_hosts, or give it a valid host certificate",
        )
    if "HOST IDENTIFICATION HAS CHANGED" in messages:
        match = re.search(r"fingerprint for the (\S+) key", messages)
        key_type = f" ({_KEY_TYPES.get(match[1], match[1].lower())})" if match else ""
        match = re.search(r"Offending \S+ key in (.*):\d+", messages)
        file = match[1] if match else known_hosts
        match = re.search(r"[Hh]ost key for (\S+) has changed", messages)
        owner = (
            f"the SSH host key of {match[1]}" if match and file != str(known_hosts) else "its SSH host key"
        )
        return LoginFailed(
            f"{owner} has changed{key_type}", f"if the machine was reinstalled, remove its line from {file}"
        )
    if match := re.search(r"unanswered prompt: The authenticity of host '([^ ']+)", messages):
        return LoginFailed(
            f"the SSH host key of the jump host {match[1]} is not known",
            "log in to the jump host once with ssh, and confirm its key",
        )
    return None


def _explain_authentication(messages: str, settings: Mapping[str, str]) -> LoginFailed | None:
    denied = re.search(r"^(\S+): Permission denied \(", messages, re.MULTILINE)
    has_too_many_keys = "Too many authentication failures" in messages
    if not (denied or has_too_many_keys):
        return None
    if "unanswered prompt: Enter passphrase" in messages:
        return LoginFailed("the private key has a passphrase", "load the key into the SSH agent: ssh-add")
    login = denied[1] if denied else f"{settings.get('user')}@{settings.get('hostname')}"
    if has_too_many_keys:
        return LoginFailed(
            f"SSH authentication as {login} failed: the server stopped after too many attempts",
            "select the key with IdentityFile and `IdentitiesOnly yes` in ~/.ssh/config",
        )
    return LoginFailed(
        f"SSH authentication as {login} failed: no key or password was accepted",
        "set ansible_user and ansible_ssh_private_key_file, or load the key into the SSH agent",
    )


def _explain_connection(lines: list[str], settings: Mapping[str, str], timeout: float) -> LoginFailed:
    text = "\n".join(lines)
    # The wording of dash, bash and zsh.
    if match := re.search(r"exec: (\S+): not found|command not found: (\S+)", text):
        return missing_proxy_program(match[1] or match[2])
    target = f"{families.bracket_ipv6(settings.get('hostname', ''))}:{settings.get('port')}"
    if match := re.search(r"Unable to negotiate with .*?: (.*)", text):
        return LoginFailed(
            f"ssh and the server at {target} have no algorithm in common: {match[1]}",
            "allow one of the server's algorithms in ~/.ssh/config, or update ssh",
        )
    has_proxy = "proxycommand" in settings or "proxyjump" in settings
    if has_proxy:
        # The proxy's own message comes before ssh's, which only says that the connection was closed.
        reasons = [line for line in lines if not re.search("UNKNOWN|kex_exchange_identification", line)]
        reason = "; ".join(reasons[-2:]) or "the proxy closed the connection"
        return LoginFailed(
            f"cannot be reached by SSH at {target} through its proxy: {reason}",
            f"check the jump host or ProxyCommand; {_NETWORK_HINT}",
        )
    reason = re.sub(r"^ssh: (connect to host \S+ port \d+: )?", "", lines[-1])
    if "timed out" in reason:
        reason = f"no response within {timeout:.0f} s"
    return LoginFailed(f"cannot be reached by SSH at {target}: {reason}", _NETWORK_HINT)
