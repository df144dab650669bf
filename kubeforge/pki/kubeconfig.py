"""Kubeconfig files, written deterministically."""

import base64

from control_plane.lib.tls import certificates
from kubeforge import yaml_writer


def render(
    *,
    cluster: str,
    server: str,
    ca: bytes,
    user: str,
    pair: certificates.Pair | None = None,
    token: str = "",
    file: str = "",
    namespace: str = "",
    mergeable: bool = False,
) -> str:
    """Return a kubeconfig whose user has the certificate `pair`, the bearer `token`, or what is in `file`.

    In a `mergeable` one, the user's entry is named after the cluster too. kubectl would otherwise send the
    credentials from the first file in KUBECONFIG to every cluster.
    """
    credentials: dict[str, str] = {"token": token} if token else {}
    if file:
        credentials = {"client-certificate": file, "client-key": file}
    if pair is not None:
        credentials = {
            "client-certificate-data": base64.b64encode(pair.certificate).decode(),
            "client-key-data": base64.b64encode(pair.key).decode(),
        }
    context = f"{user}@{cluster}"
    entry = context if mergeable else user
    selected = {"cluster": cluster, "user": entry} | ({"namespace": namespace} if namespace else {})
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [
            {
                "name": cluster,
                "cluster": {"certificate-authority-data": base64.b64encode(ca).decode(), "server": server},
            }
        ],
        "contexts": [{"name": context, "context": selected}],
        "current-context": context,
        "preferences": {},
        "users": [{"name": entry, "user": credentials}],
    }
    return yaml_writer.dump(document, width=4096)
