"""No controller may change a cached pod."""

import pytest

from tests.support import cache_mutations


@pytest.fixture(autouse=True)
def _forbid_changes_to_cached_pods():
    with cache_mutations.forbid():
        yield
