"""Generated messages of the device plugin and PodResources APIs."""
