"""Third-party programs for the machines: downloads and verifies their releases, and checks versions."""
