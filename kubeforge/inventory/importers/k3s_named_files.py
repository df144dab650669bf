"""Imports the KubeletConfiguration and the resolv.conf that options of k3s and RKE2 name; pure.

Source: "Configuration Options" and "Advanced Options" in k3s's documentation.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from kubeforge.inventory.importers import flags, kubelet
from kubeforge.inventory.importers.k3s_roles import Options
from kubeforge.inventory.importers.result import Imported, set_nested_value
from kubeforge.inventory.importers.tracking import TrackedValue

_COPY = "copy {} next to config.yaml and convert again, or "


class Files(Protocol):
    """Reads a machine's files by their paths on that machine. A file that is unavailable gives None."""

    def text(self, path: str, /) -> str | None: ...

    def document(self, path: str, /) -> Any: ...


def import_files(
    machine: kubelet.Machine, sources: Sequence[Options], files: Files | None, result: Imported
) -> list[TrackedValue]:
    """Import a machine's files, remove the kubelet arguments that name them, and return the documents."""
    variables, arguments = machine
    options = (source["resolv-conf"] for source in sources)
    arguments += [flags.Argument("resolv-conf", option.read_text(), option) for option in options if option]
    documents = []
    for argument in list(arguments):
        if argument.name == "resolv-conf":
            arguments.remove(argument)
            _import_resolv_conf(argument, files, result)
        elif argument.name == "config" and files:
            arguments.remove(argument)
            if (content := files.document(argument.value)) is None:
                argument.reject(_COPY.format(argument.value) + "put its fields into the variable kubelet")
                continue
            document = TrackedValue(content, argument.value)
            document["apiVersion"].read_text()
            document["kind"].read_text()
            set_nested_value(variables, "kubelet", kubelet.import_configuration(document, result))
            documents.append(document)
    return documents


def _import_resolv_conf(argument: flags.Argument, files: Files | None, result: Imported) -> None:
    """k3s's CoreDNS runs in a pod, so this file also has the servers for all external names."""
    if argument.value in kubelet.OWN_RESOLV_CONFS:
        return
    text = files.text(argument.value) if files else None
    lines = [words for words in map(str.split, (text or "").splitlines()) if len(words) > 1]
    servers = [words[1] for words in lines if words[0] == "nameserver"]
    if not servers:
        copy = _COPY.format(argument.value) if files and text is None else ""
        argument.reject(f"{copy}put its text into dns.resolv_conf, and its servers into dns.upstream_servers")
        return
    # These are the lines that a kubelet reads.
    used_lines = (words for words in lines if words[0] in ("nameserver", "search", "options"))
    result.set_setting(
        "dns.resolv_conf", "".join(f"{' '.join(words)}\n" for words in used_lines), argument.source
    )
    if result.get("dns.provider") != "external":
        result.set_setting("dns.upstream_servers", servers, argument.source)
