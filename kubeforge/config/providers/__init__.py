"""The table of supported clouds, from which all other code gets their names and differences."""

from collections.abc import Mapping
from typing import Literal

from kubeforge.config.providers import aws, azure, gcp, interface

Name = Literal["aws", "gcp", "azure"]
CLOUDS: Mapping[str, interface.Cloud] = {"aws": aws.CLOUD, "gcp": gcp.CLOUD, "azure": azure.CLOUD}
"""Keyed by the `provider` setting."""
