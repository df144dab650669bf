"""Entry point of cloud-credential-provider, which the kubelet runs with the cloud's name.

It reads a CredentialProviderRequest on stdin and writes the response to stdout. The kubelet logs stderr.

Source: KEP-2133.
"""

import json
import sys

from control_plane import GIT_VERSION
from control_plane.node.cloud_credentials import registries

_NAME = "cloud-credential-provider"


def main() -> int:
    if sys.argv[1:] == ["--version"]:
        print(f"Kubernetes {GIT_VERSION}")
        return 0
    try:
        (cloud,) = sys.argv[1:]
        log_in = registries.BY_CLOUD[cloud]
        request = json.load(sys.stdin)
        version, host = request["apiVersion"], str(request["image"]).partition("/")[0]
    except KeyError, TypeError, ValueError:
        clouds = "|".join(registries.BY_CLOUD)
        print(f"Usage: {_NAME} {clouds}, with the kubelet's request on stdin", file=sys.stderr)
        return 2
    try:
        credentials = log_in(host)
    except registries.NoCredentials as error:
        print(
            f"Error: this machine's cloud identity gives no credentials for {host}: {error}; "
            "check cloud.registries and run kubeforge up",
            file=sys.stderr,
        )
        return 1
    response = {
        "kind": "CredentialProviderResponse",
        "apiVersion": version,
        "cacheKeyType": "Registry",
        # The other half is left for pulls that are queued or slow.
        "cacheDuration": f"{max(0, int(credentials.valid_seconds / 2))}s",
        "auth": {host: {"username": credentials.username, "password": credentials.password}},
    }
    print(json.dumps(response))
    return 0


if __name__ == "__main__":
    sys.exit(main())
