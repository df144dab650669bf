"""Runs kube-apiserver for envtest, with the datastore that the etcd stand-in names."""

import runpy
import sys
import urllib.error
import urllib.request

from kubeforge.testing import etcd

_FLAG = "--etcd-servers"


def replace_etcd_servers_flag(arguments: list[str]) -> list[str]:
    """Return the arguments with `--etcd-servers` replaced by the stand-in's datastore.

    Raises: OSError.
    """
    result: list[str] = []
    remaining_args = iter(arguments)
    for argument in remaining_args:
        name, separator, value = argument.partition("=")
        if name != _FLAG:
            result.append(argument)
            continue
        address = value if separator else next(remaining_args, "")
        # The stand-in is local, so bypass any proxy.
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(address.split(",")[0].rstrip("/") + etcd.DATASTORE, timeout=10) as response:
            result.append(f"--datastore={response.read().decode()}")
    return result


if __name__ == "__main__":
    try:
        sys.argv[1:] = replace_etcd_servers_flag(sys.argv[1:])
    except (OSError, ValueError) as error:
        sys.exit(f"Error: the stand-in for etcd does not respond: {error}")
    runpy.run_module("control_plane.apiserver", run_name="__main__", alter_sys=True)
