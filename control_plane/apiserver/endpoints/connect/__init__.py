"""Subresources that connect to a kubelet or backend: log, exec, attach, portforward and proxy."""
