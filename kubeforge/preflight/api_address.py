"""The API address that a machine uses and serves, as part of its facts."""

from collections.abc import Mapping
from string.templatelib import Template

import msgspec

SCRIPT = Template(r"""
$as sed -nE 's/^ *server: (.*)/api_url=\1/p' /etc/kubernetes/kubelet.conf 2>/dev/null
$as sed -nE -e '1{/Written by KubeForge/!q}' -e 's/^ *interface (.*)/api_vip_interface=\1/p' \
  -e '/^ *virtual_ipaddress \{/{n;s/^ *([^/ ]*).*/api_vip=\1/p}' /etc/keepalived/keepalived.conf 2>/dev/null
true
""")


class ApiAddress(msgspec.Struct, frozen=True, kw_only=True):
    """`url` is the kubelet's server. `vip` and `interface` are those of KubeForge's keepalived."""

    url: str = ""
    vip: str = ""
    interface: str = ""


def parse(values: Mapping[str, str]) -> ApiAddress:
    return ApiAddress(
        url=values.get("api_url", "").strip("'\""),
        vip=values.get("api_vip", ""),
        interface=values.get("api_vip_interface", ""),
    )
