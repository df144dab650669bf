"""The API session against a real API server that fails requests."""

import json

import pytest

from control_plane.api.resources import CONFIG_MAPS
from control_plane.client import config
from kubeforge import api_session
from kubeforge.dev import launch


def test_read_outlasts_a_503_and_a_create_is_not_sent_twice():
    rules = [
        {"refuse": 503, "count": 1, "verbs": [verb], "namespaces": ["shop"]} for verb in ("list", "create")
    ]
    with launch.start(launch.Options(nodes=0, faults=json.dumps({"rules": rules}))) as cluster:
        settings = config.load_kubeconfig(str(cluster.kubeconfig))
        assert api_session.run(settings, lambda api: api.list(CONFIG_MAPS, "shop")).items == []
        with pytest.raises(
            api_session.ApiError, match=r"it is unknown whether POST .*/configmaps was applied"
        ):
            api_session.run(
                settings, lambda api: api.create(CONFIG_MAPS, {"metadata": {"name": "a"}}, "shop")
            )
