"""The kubelet's API on port 10250.

Logs, streaming, statistics, metrics; all by mTLS or token, all authorized.
"""
