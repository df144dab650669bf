"""The HorizontalPodAutoscaler (HPA) controller, which scales workloads by their metrics."""
