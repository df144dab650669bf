"""The cluster's side of KubeForge: control plane and node services, compatible with Kubernetes 1.37."""

import os
import warnings

# An upgrade switches the symlink /opt/kubeforge/venv while services run. Their lazy imports and data files
# must still come from the release that they started with.
__path__[:] = map(os.path.realpath, __path__)

__version__ = "0.7.0"
KUBERNETES_VERSION = "v1.37.3"
GIT_VERSION = f"{KUBERNETES_VERSION}+kubeforge.1"

# `cryptography` warns whenever it reads the long common names that `api.certificate_names` allows.
warnings.filterwarnings("ignore", "Attribute's length must be")
