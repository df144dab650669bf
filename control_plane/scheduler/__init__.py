"""kube-scheduler assigns pods to nodes, evaluating all nodes at once with NumPy."""

import os

# Vectors of a few thousand numbers gain nothing from threads, which cost memory and startup time.
for _name in ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS"):
    os.environ.setdefault(_name, "1")
