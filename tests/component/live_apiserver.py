"""The API server fixtures of ``apiserver/conftest.py`` for the tests of other components.

Import what is needed into a conftest. Loaded by path, since conftest files cannot be imported by name.
"""

import importlib.util
import sys
from pathlib import Path
from types import ModuleType


def _load_apiserver_conftest() -> ModuleType:
    name = "apiserver_fixtures"
    if name not in sys.modules:
        path = Path(__file__).parent / "apiserver" / "conftest.py"
        spec = importlib.util.spec_from_file_location(name, path)
        assert spec is not None and spec.loader is not None
        module = importlib.util.module_from_spec(spec)
        sys.modules[name] = module
        spec.loader.exec_module(module)
    return sys.modules[name]


fixtures = _load_apiserver_conftest()
Launcher = fixtures.Launcher
RunningServer = fixtures.RunningServer
launcher = fixtures.launcher
launch = fixtures.launch
