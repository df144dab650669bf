"""Records which machines have which base tree, for the generated Ansible inventory."""

from collections.abc import Mapping

import msgspec

from kubeforge.software.base_tree import contents
from kubeforge.state import local as states

_FILE = "base-trees.json"


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's tree. `launchers` is the directory for the scripts that start programs such as etcdctl."""

    directory: str
    has_apt: bool
    launchers: str

    def ansible_variable(self) -> dict[str, object]:
        """Return `kubeforge_bundled`, which tells the roles where the machine's programs are."""
        return msgspec.structs.asdict(self) | {
            "programs": f"{self.directory}/bin",
            "path": f"{self.directory}/bin:{contents.HOST_PATH}",
            "packages": [*contents.REPLACED_PACKAGES, *contents.HOST_PACKAGES],
        }


def write(state: states.ClusterState, by_machine: Mapping[str, Location]) -> None:
    path = state.ansible_dir / _FILE
    if by_machine:
        states.write_atomic(path, msgspec.json.encode(by_machine))
    else:
        path.unlink(missing_ok=True)


def read(state: states.ClusterState) -> dict[str, Location]:
    try:
        return msgspec.json.decode((state.ansible_dir / _FILE).read_bytes(), type=dict[str, Location])
    except FileNotFoundError, msgspec.DecodeError:  # Every command that runs the roles writes it first.
        return {}
