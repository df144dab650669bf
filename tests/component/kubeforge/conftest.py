"""Makes the programs of the playbooks' collection importable and runnable."""

import sys
from pathlib import Path

from tests.support import machine_python

COLLECTIONS = Path(__file__).resolve().parents[3] / "playbooks" / "collections"
if str(COLLECTIONS) not in sys.path:
    sys.path.insert(0, str(COLLECTIONS))
machine_python.add_missing_functions()
