"""What machines are given, so that they need no internet: wheels, images, checksums; see
`kubeforge.stages.bundle.stage`."""
