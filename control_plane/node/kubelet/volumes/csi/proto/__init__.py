"""Generated messages of the CSI and plugin registration APIs."""
