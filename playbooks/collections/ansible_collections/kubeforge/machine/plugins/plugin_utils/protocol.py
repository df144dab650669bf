"""Encodes requests for the programs in `plugins/remote`, and decodes their results.

`kubeforge` loads this file too, so it imports only the standard library.
"""

import base64
import functools
import json
import re
import zlib
from pathlib import Path
from typing import Any

PROGRAMS = Path(__file__).parents[1] / "remote"
MARK = "kubeforge-result:"
MAX_OUTPUT_BYTES = 16 << 20
"""How much a machine may print for one request."""
MAX_SECONDS = 3600.0
"""How long one request may take. The programs have their own, shorter deadlines."""
START = ";".join(
    (
        "import os,zlib,base64",
        # Child processes must not consume the requests.
        "requests=os.fdopen(os.dup(0),'rb')",
        "os.dup2(os.open(os.devnull,os.O_RDONLY),0)",
        "[exec(compile(zlib.decompress(base64.b64decode(line)),'kubeforge','exec'),{}) for line in requests]",
    )
)
"""The script for `python3 -c`, which executes each line of its standard input as a request."""
BUNDLED = "/opt/kubeforge/bin"
"""A link to the programs of the base tree, on a machine that has one."""
PATH = f"{BUNDLED}:$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin:/opt/bin"
"""Where everything that we run over SSH finds its programs. Some distributions' sudo omits /usr/local."""
PROBE = base64.b64encode(zlib.compress(f"print('\\n{MARK}{{}}', flush=True)".encode()))
"""A request that does nothing."""
PACKAGE = "ansible_collections.kubeforge.machine.plugins.remote"
IMPORT = re.compile(rf"from {re.escape(PACKAGE)}(?:\.(\w+))? import (\([^)]*\)|.*)")
FRAME = """
import json, os, traceback
os.umask(0o022)  # sudo and PAM may have set a stricter one, and services must read what we install
compiled = vars(sys.modules["__main__"]).setdefault("compiled", {})  # by earlier requests to this process
def load(name, source):
    def execute():
        vars(module).pop("__getattr__", None)
        if source not in compiled:
            compiled[source] = compile(source, name, "exec")
        exec(compiled[source], module.__dict__)
        return module
    parts = name.split(".")
    for end in range(1, len(parts)):
        sys.modules.setdefault(".".join(parts[:end]), type(sys)(".".join(parts[:end])))
    module = type(sys)(name)
    sys.modules[name] = module
    setattr(sys.modules[".".join(parts[:-1])], parts[-1], module)
    # A check needs few of its imports. Any other request may upgrade or remove Python's library as it runs.
    if request["check"]:
        module.__getattr__ = lambda attribute: getattr(execute(), attribute)
        return module
    return execute()
request = json.loads(REQUEST)
modules = [load(name, source) for name, source in json.loads(SOURCES)]
try:
    result = modules[-1].run(request["params"], request["check"])
except modules[0].Failure as failure:
    result = {"failed": True, "msg": str(failure)}
except OSError as error:
    result = {"failed": True, "msg": (error.filename or "") + ": " + (error.strerror or str(error))}
except Exception:
    result = {"failed": True, "msg": "unexpected: " + traceback.format_exc()}
print("\\n" + MARK + json.dumps(result), flush=True)
"""


def interpreter(configured: object) -> str:
    """Return the command for Python. The distribution's stands in for a discovery mode or a template."""
    command = str(configured or "auto")
    return "/usr/bin/python3" if re.search(r"^auto(_legacy)?(_silent)?$|{[{%]", command) else command


def with_path(script: str) -> str:
    return f'export PATH="{PATH}"; {script}'


def python_script(arguments: str, configured: object = None) -> str:
    """Return a shell script that runs the machine's Python, which is the bundled one if it has that.

    `configured` can have several words, such as `/usr/bin/env python3`.
    """
    bundled, own = f"{BUNDLED}/python3", interpreter(configured)
    choice = f"if [ -x {bundled} ]; then set -- {bundled}; else set -- {own}; fi"
    return with_path(f'{choice}; exec "$@" {arguments}')


def _collect_sources(name: str, collected_sources: dict[str, str]) -> None:
    """Add a program's source to `collected_sources`, after the programs that it imports."""
    if name not in collected_sources:
        source = (PROGRAMS / f"{name}.py").read_text()
        for module, names in IMPORT.findall(source):
            for imported_name in [module] if module else re.findall(r"\w+", names):
                _collect_sources(imported_name, collected_sources)
        collected_sources[name] = source


def program_sources(programs: tuple[str, ...]) -> dict[str, str]:
    """Return the sources of `programs` and of all they import, in the order in which they are loaded."""
    collected_sources: dict[str, str] = {}
    for name in ("failure", *programs):
        _collect_sources(name, collected_sources)
    return collected_sources


@functools.cache
def _compress_sources(directory: Path, programs: tuple[str, ...]) -> tuple[bytes, zlib._Compress]:
    """Return the start of every request for these programs, and the compressor that continues it."""
    modules = [(f"{PACKAGE}.{name}", source) for name, source in program_sources(programs).items()]
    compressor = zlib.compressobj(1)
    start = compressor.compress(f"import sys\nMARK = {MARK!r}\nSOURCES = {json.dumps(modules)!r}\n".encode())
    return start + compressor.flush(zlib.Z_SYNC_FLUSH), compressor


def encode_request(programs: tuple[str, ...], params: dict[str, Any], *, check: bool) -> bytes:
    """Encode a request for START, with the programs and the arguments for the last one's `run`."""
    start, shared_compressor = _compress_sources(PROGRAMS, tuple(programs))
    compressor = shared_compressor.copy()
    content = json.dumps({"params": params, "check": check}, default=str)
    end = compressor.compress(f"REQUEST = {content!r}\n{FRAME}".encode()) + compressor.flush()
    return base64.b64encode(start + end)


def parse_result(output: str) -> dict[str, Any] | None:
    """Extract the result from the machine's output. Pass it to `replies.accept` before you use it."""
    for line in output.splitlines():
        if line.startswith(MARK):
            try:
                result = json.loads(line.removeprefix(MARK))
            except ValueError, RecursionError:
                result = None
            is_object = isinstance(result, dict)
            return (
                result if is_object else {"failed": True, "msg": "the machine's reply is not a JSON object"}
            )
    return None


def too_large() -> str:
    return f"the machine printed more than {MAX_OUTPUT_BYTES >> 20} MiB in reply to one command"


def too_slow(seconds: float) -> str:
    return f"the machine did not finish a command within {seconds:g} s"
