"""Collects what the rules of backends refer to: data files, other backends and passwords."""

from control_plane.lib.gateway.model import Backend, content_hash
from control_plane.lib.gateway.nginx.options import BasicAuth

#: Files are expensive for HAProxy to load, but a line has at most 64 words.
_INLINE_NETWORKS = 16


class Output:
    """The data files, backends and passwords gathered while compiling Ingresses."""

    def __init__(self) -> None:
        self.backends: dict[str, Backend] = {}
        self.files: dict[str, tuple[str, ...]] = {}
        self.password_hashes: dict[str, dict[str, str]] = {}
        """Password hashes by ``password_key`` and user."""
        self._file_names: dict[int, str] = {}
        """By identity, because an Ingress adds the same long list for each of its paths."""
        self._password_versions: dict[str, str] = {}

    def add_data_file(self, lines: tuple[str, ...]) -> str:
        """Add a data file, and return its name."""
        if id(lines) in self._file_names:
            return self._file_names[id(lines)]
        name = f"data-{content_hash(lines)}"
        if self.files.setdefault(name, lines) is lines:
            self._file_names[id(lines)] = name
        return name

    def source_acl(self, networks: tuple[str, ...]) -> str:
        """Return the condition that a client is in one of the networks, which are valid CIDRs."""
        if len(networks) <= _INLINE_NETWORKS:
            return f"{{ src {' '.join(networks)} }}"
        return f"{{ src -f {self.add_data_file(networks)} }}"

    def password_version(self, key: str) -> str:
        """Return a value that changes with the passwords."""
        if key not in self._password_versions:
            self._password_versions[key] = content_hash((key, self.password_hashes[key]))
        return self._password_versions[key]

    def add_backend(self, backend: Backend) -> str:
        """Add a backend, and return its name."""
        return self.backends.setdefault(backend.name, backend).name


def password_key(namespace: str, basic: BasicAuth) -> str:
    return f"{namespace}/{basic.secret}/{'map' if basic.is_map else 'file'}"
