"""The parts of ``kwok.py``: a control plane with KWOK, ClusterLoader2, and the SLOs."""
