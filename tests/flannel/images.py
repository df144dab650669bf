"""Builds flannel's images under the names in its manifest.

`go.mod` and `plugin/go.mod` have the versions. Needs Go 1.27 and iptables; compiling takes minutes.
"""

import functools
import os
import re
import subprocess
from pathlib import Path

from kubeforge.software.bundle import oci
from tests.support.host_programs import image_file, program_with_libraries, resolve_program

_HERE = Path(__file__).parent
_FLANNEL = "github.com/flannel-io/flannel"
_PLUGIN = "github.com/containernetworking/plugins/plugins/meta/flannel"


def _run_go(*arguments: str, directory: Path = _HERE) -> str:
    result = subprocess.run(
        ["go", *arguments], cwd=directory, check=True, timeout=3000, stdout=subprocess.PIPE, text=True
    )
    return result.stdout


def _iptables_files() -> list[oci.File]:
    names = [f"{name}{end}" for name in ("iptables", "ip6tables") for end in ("", "-save", "-restore")]
    program = resolve_program("iptables")
    return [
        *program_with_libraries(program),
        *(image_file(extension) for extension in next(Path("/usr/lib").glob("*/xtables")).glob("*.so")),
        *(oci.File(path=f"usr/sbin/{name}", link=str(program)) for name in names),
    ]


def build(directory: Path) -> None:
    """Writes kube-flannel.yml, and flannel.tar and plugin.tar with the images that it names."""
    _run_go("build", "-o", f"{directory}/", _FLANNEL, f"{_FLANNEL}/cmd/install_conf")
    _run_go("build", "-o", f"{directory}/plugin", _PLUGIN, directory=_HERE / "plugin")
    sources = Path(_run_go("list", "-m", "-f", "{{.Dir}}", _FLANNEL).strip())
    manifest = (sources / "Documentation/kube-flannel.yml").read_text()
    (directory / "kube-flannel.yml").write_text(manifest)
    plugin, daemon = sorted(set(re.findall(r"image: (\S+)", manifest)), key=lambda name: "plugin" not in name)
    write = functools.partial(
        oci.write_image, arch=os.uname().machine, config={"Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"]}
    )
    files = [
        *program_with_libraries(directory / "flannel", "opt/bin/flanneld"),
        *program_with_libraries(directory / "install_conf", "opt/bin/install-conf"),
        *_iptables_files(),
    ]
    write(directory / "flannel.tar", name=daemon, layers=[oci.build_layer(files)])
    files = [
        *program_with_libraries(directory / "plugin", "flannel"),
        *program_with_libraries(resolve_program("cp")),
    ]
    write(directory / "plugin.tar", name=plugin, layers=[oci.build_layer(files)])
