"""The kubelet API on port 10250: logs, streaming, statistics and metrics.

Requests are authenticated by client certificate or token, and then authorized.
"""
