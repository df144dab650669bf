"""Serves node and pod resource usage for ``kubectl top`` and the HorizontalPodAutoscaler."""
