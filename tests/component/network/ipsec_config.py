"""The configuration of nodes in tests of IPsec."""

import datetime

from control_plane.client.config import ClientConfig
from control_plane.lib.tls import certificates

PLUGINS = (
    "random nonce aes sha2 hmac kdf gcm openssl pem pkcs1 pkcs8 x509 constraints pubkey kernel-netlink "
    "socket-default vici"
)
CONFIG = """
charon-systemd {{
  load = {plugins}
  plugins {{ vici {{ socket = unix://{socket} }} }}
  filelog {{ log {{ path = {folder}/log }} }}
}}
swanctl {{ socket = unix://{socket} }}
"""


def node_client_config(node: str, ca: certificates.CertificateAuthority) -> ClientConfig:
    """The API credentials of a node's kube-network."""
    subject = certificates.Subject(
        common_name=f"system:kube-network:{node}", organization="system:kube-networks"
    )
    now, lifetime = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=2)
    pair = certificates.issue_key_pair(subject, ca, "ecdsa-p256", lifetime, now)
    return ClientConfig(server="", ca=ca.pair.certificate, certificate=pair.certificate, key=pair.key)
