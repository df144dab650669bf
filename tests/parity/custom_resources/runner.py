"""Sends the scenarios' requests to an API server, and normalizes its responses."""

import json
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx

from tests.parity.api_server import api_server
from tests.parity.custom_resources import scenarios
from tests.parity.implementations import Implementation
from tests.support.waiting import eventually

#: Some errors quote the patched object with its timestamps, or a Go struct.
_WHOLE_OBJECT = re.compile(
    r'(?<=Invalid value: )(?:"\{\\"(?:apiVersion|kind).*(?:\}"|"\.\.\.)|\{"ID":.*\}): '
)


def run(implementation: Implementation, names: Sequence[str], directory: Path) -> dict[str, Any]:
    """Returns an outcome for each request, by the scenario's name and the request's label."""
    generated = {name: scenarios.generate(name) for name in names}
    outcomes: dict[str, Any] = {}
    flags = {"enable-priority-and-fairness": "false"}
    with api_server(implementation, directory, flags) as server, server.client() as client:
        # Upstream delays the first requests for a new CRD, so all are created first.
        for name, scenario in generated.items():
            if scenario.crd is not None:
                outcomes[f"{name} crd"] = _send(
                    client, scenarios.Request("", "POST", scenarios.CRDS, scenario.crd)
                )

        def run_scenario(name: str) -> None:
            crd, requests = generated[name]
            if crd is not None:
                if outcomes[f"{name} crd"]["code"] != 201:
                    return
                path = f"/apis/{crd['spec']['group']}/v1/things"
                eventually(lambda: client.get(path).is_success, f"the CRD of {name}", 120)
            for request in requests:
                outcomes[f"{name} {request.label}"] = _send(client, request)

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(run_scenario, names))
    return outcomes


def _send(client: httpx.Client, request: scenarios.Request) -> dict[str, Any]:
    content = None if request.body is None else json.dumps(request.body)
    headers = {"Content-Type": request.content_type}
    try:
        response = client.request(request.method, request.path, content=content, headers=headers)
    except httpx.RemoteProtocolError:  # Upstream closes the connection after a panic.
        return {"code": 0}
    # CEL names the type of `self` after the time.
    body = json.loads(re.sub(r"selfType\d+", "object", response.text))
    outcome: dict[str, Any] = {"code": response.status_code}
    if warnings := response.headers.get_list("warning"):
        outcome["warnings"] = sorted(warnings)
    if response.is_success and body["kind"] == "Thing":
        outcome["object"] = {key: body[key] for key in body.keys() - {"apiVersion", "kind", "metadata"}}
        outcome["generation"] = body["metadata"]["generation"]
        managers = body["metadata"].get("managedFields", ())
        outcome["owners"] = sorted(
            json.dumps(entry["fieldsV1"], sort_keys=True)
            for entry in managers
            if entry["apiVersion"] == body["apiVersion"]
        )
    elif causes := body.get("details", {}).get("causes"):
        # Upstream finds the errors in a random order.
        outcome["errors"] = sorted(
            {_WHOLE_OBJECT.sub("", f"{cause.get('field')}: {cause['message']}") for cause in causes}
        )
    elif not response.is_success and response.status_code != 404:
        outcome["errors"] = sorted(body["message"].splitlines())
    return outcome
