"""The baseline and restricted levels of the Pod Security Standards."""
