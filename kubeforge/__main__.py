"""`python -m kubeforge`."""

from kubeforge.cli import entry

entry.main()
