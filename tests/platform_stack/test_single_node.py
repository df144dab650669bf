"""Products that run alone, each on a new single-node cluster with default settings. Select one with `-k`."""

from pathlib import Path

import pytest

from tests.platform_stack.platform_site import prepare_site


@pytest.mark.parametrize("name", ["lets_encrypt", "fluentd"])
def test_product_works(tmp_path: Path, name: str) -> None:
    with prepare_site(tmp_path, [name], workers={}) as site:
        # External names resolve only if the product starts a name server.
        site.write_default_inventory(workers={}, dns={"upstream_servers": [site.stack.host_address]})
        site.kubeforge("up")
        site.use_everything()
        assert site.journal_lines("Traceback") == []
