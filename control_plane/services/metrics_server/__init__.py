"""The resource metrics API: what nodes and pods use now, for ``kubectl top`` and the
HorizontalPodAutoscaler.
"""
