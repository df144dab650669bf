"""The cluster's side of KubeForge: control plane and node services, compatible with Kubernetes 1.37."""

import sys
import warnings

from control_plane.compat.finder import Finder

__version__ = "0.5.0"
KUBERNETES_VERSION = "v1.37.0"
GIT_VERSION = f"{KUBERNETES_VERSION}+kubeforge.1"

sys.meta_path.insert(0, Finder(__name__))

# `cryptography` warns whenever it reads the long common names that `api.certificate_names` allows.
warnings.filterwarnings("ignore", "Attribute's length must be")
