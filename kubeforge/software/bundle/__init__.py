"""Builds the wheels, images and checksums that machines get, so that they need no internet access."""
