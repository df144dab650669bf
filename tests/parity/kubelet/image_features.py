"""Scenarios for image names, pull secrets and credential provider plugins.

Every registry but the usual one needs credentials, and accepts all but the password "wrong".
"""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.parity.kubelet.scenarios import REGISTRY, Scenario, container

_PLUGINS = Path("/run/credential-plugins")
_PROTOCOL = "credentialprovider.kubelet.k8s.io/v1"
_AUDIENCE = "registry"
#: It responds with the file that is named like the registry. The password counts its calls for that registry.
_PLUGIN = r"""#!/bin/sh
cd "${0%/*}" && request=$(cat) && host=$(echo "$request" | sed 's|.*"image":"\([^/]*\).*|\1|')
echo >> "$host.calls"
role=$(echo "$request" | sed -n 's|.*"example.test/role":"\([^"]*\)".*|\1|p')
token=$(echo "$request" | sed -n 's|.*"serviceAccountToken":"\([^"]*\)".*|\1|p')
sed "s|USER|$1$SUFFIX$role|; s|COUNT|$(wc -l < "$host.calls")|; s|TOKEN|$token|" "$host"
"""
#: How each response differs from the plain one. None makes the plugin fail.
_RESPONSES: dict[str, dict[str, Any] | None] = {
    "image.plugin": {},
    "registry.plugin": {"cacheKeyType": "Registry"},
    "uncached.plugin": {"cacheKeyType": "Registry", "cacheDuration": "0s"},
    "nulls.plugin": {"cacheDuration": None, "auth": {"*.*.test": {"username": None, "password": "a"}}},
    "crash.plugin": None,
    "bad-key-type.plugin": {"cacheKeyType": "image"},
    "bad-version.plugin": {"apiVersion": f"{_PROTOCOL}beta1"},
    "capitalized.plugin": {"auth": {"*.*.test": {"Username": "a", "Password": "b"}}},
    "account.token": {"cacheKeyType": "Registry", "cacheDuration": "1h"},
    "leaked.token": {"auth": {"*.*.test": {"username": "a", "password": "TOKEN"}}},
}
SERVICE_ACCOUNT = {"metadata": {"name": "puller", "annotations": {"example.test/role": "-role"}}}
_LONG_AUTH = base64.encodebytes(b"me:" + b"p" * 59).decode()
#: A pull that fails alternates between two reasons.
_RETRIED = (".target.state", ".peer.state")


def install_plugins() -> list[str]:
    """Writes the plugins with their responses and configuration, and returns the kubelet's flags."""
    (_PLUGINS / "config").mkdir(parents=True)
    for name, changes in _RESPONSES.items():
        if changes is not None:
            auth = {"*.*.test": {"username": "USER", "password": "call-COUNT"}}
            head = {"kind": "CredentialProviderResponse", "apiVersion": _PROTOCOL, "cacheKeyType": "Image"}
            (_PLUGINS / f"{name}.test").write_text(json.dumps(head | {"auth": auth} | changes))
    attributes = {
        "serviceAccountTokenAudience": _AUDIENCE,
        "cacheType": "ServiceAccount",
        "requireServiceAccount": True,
        "requiredServiceAccountAnnotationKeys": ["example.test/role"],
        "optionalServiceAccountAnnotationKeys": ["example.test/absent"],
    }
    plain = {"env": [{"name": "SUFFIX", "value": "-env"}]}
    for name, fields in (("plugin", plain), ("token", {"tokenAttributes": attributes})):
        (_PLUGINS / name).write_text(_PLUGIN)
        (_PLUGINS / name).chmod(0o755)
        provider = {"name": name, "matchImages": [f"*.{name}.test"], "apiVersion": _PROTOCOL, "args": [name]}
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1",
            "kind": "CredentialProviderConfig",
            "providers": [provider | {"defaultCacheDuration": "1h"} | fields],
        }
        (_PLUGINS / "config" / f"{name}.json").write_text(json.dumps(config))
    return [
        f"--image-credential-provider-config={_PLUGINS / 'config'}",
        f"--image-credential-provider-bin-dir={_PLUGINS}",
    ]


def _secret(document: object, kind: str = "dockerconfigjson") -> dict[str, Any]:
    return {"type": f"kubernetes.io/{kind}", "stringData": {f".{kind}": json.dumps(document)}}


def _entries(*patterns: str, password: str = "right") -> dict[str, Any]:
    return {pattern: {"username": pattern, "password": password} for pattern in patterns}


#: The pull secrets of a pod whose image is ``NAME.private.test/team/app``.
_SECRETS = {
    "capitalized": [_secret({"Auths": {"*.private.test": {"USERNAME": "me", "Password": "right"}}})],
    "wrapped": [_secret({"auths": {"other.test": None, "*.private.test": {"auth": _LONG_AUTH}}})],
    "unpadded": [_secret({"auths": {"*.private.test": {"username": "other", "auth": "bWU6YQ"}}})],
    "legacy": [_secret(_entries("https://legacy.private.test/v1/"), "dockercfg")],
    "order": [
        _secret({"auths": _entries("order.private.test/te", "order.private.test", password="wrong")}),
        _secret({"auths": _entries("o*.private.test", "*.private.test", "order.private.test/v2/team")}),
    ],
    "all-wrong": [_secret({"auths": _entries("*.private.test", "a*.private.test", password="wrong")})],
    "no-match": [_secret({"auths": _entries("*.test", "*.private.test:443", "*.private.test/other")})],
    "opaque": [_secret({"auths": _entries("*.private.test")}) | {"type": "Opaque"}],
    "malformed": [
        _secret({"auths": {"*.private.test": {"auth": "?"}}}),
        _secret({"auths": _entries("*.private.test")}),
    ],
}
_NAMES = {
    "image-id": "0" * 64,
    "short-digest": f"{REGISTRY}/app@sha256:{'0' * 40}",
    "other-digest": f"{REGISTRY}/app@md5:{'0' * 32}",
    "long-name": f"{REGISTRY}/{'a' * 256}",
    "accent": f"{REGISTRY}/app:é",
}


def _pulling_pod(name: str, image: str, secrets: list[dict[str, Any]], **fields: Any) -> Scenario:
    spec = {
        "containers": [container(image=image)],
        "imagePullSecrets": [{"name": f"{name}-{number}"} for number in range(len(secrets))],
    }
    return Scenario(name, spec, secrets=secrets, compares_messages=True, ignored=_RETRIED, **fields)


def scenarios() -> Iterator[Scenario]:
    for name, secrets in _SECRETS.items():
        yield _pulling_pod(f"secret-{name}", f"{name}.private.test/team/app:1", secrets)
    yield _pulling_pod("secret-hub", "hub", [_secret({"auths": _entries("https://index.docker.io/v1/")})])
    # A second pod may use the pulled image only with the same credentials.
    right = [_secret({"auths": _entries("*.private.test")})]
    other = [_secret({"auths": _entries("*.private.test", password="other")})]
    for name, secrets in (("same", right), ("other", other), ("none", [])):
        image = f"{name}.private.test/shared:1"
        follower = _pulling_pod(f"pulled-{name}-follower", image, secrets)
        yield _pulling_pod(f"pulled-{name}", image, right, follower=follower)
    for host in _RESPONSES:
        containers = [container(name, image=f"{host}.test/{name}:1") for name in ("target", "peer")]
        spec = {"containers": containers, "serviceAccountName": "puller"}
        yield Scenario("-".join(reversed(host.split("."))), spec, ignored=_RETRIED)
    unannotated = {"containers": [container(image="account.token.test/other:1")]}
    yield Scenario("token-unannotated", unannotated, ignored=_RETRIED)
    yield Scenario(
        "image-names", {"containers": [container(key, image=name) for key, name in _NAMES.items()]}
    )
    for cause in ("RegistryUnavailable", "SignatureValidationFailed"):
        yield _pulling_pod(f"pull-{cause.lower()}", f"{REGISTRY}/failing:{cause}", [])
