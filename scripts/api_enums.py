"""Generates the values of the built-in types' enumerations, which only OpenAPI documents show.

    python -m scripts.api_enums KUBERNETES_SOURCE_DIRECTORY

The published OpenAPI files omit them, so they come from the definitions in upstream's API server.
"""

import gzip
import json
import re
import sys
from pathlib import Path

from control_plane.api import generate, schema

_FUNCTION = re.compile(r"^func schema_k8sio_api_(\w+?)_(v\w+?)_(\w+)\(", re.MULTILINE)
_FIELD = re.compile(r'^\t{5}"(\w+)": \{$', re.MULTILINE)
_VALUES = re.compile(r"Enum: +\[\]interface\{\}\{(.*)\},$", re.MULTILINE)


def enums(source: str) -> dict[str, dict[str, list[str]]]:
    """Returns the values by definition and field, for the fields that we serve."""
    definitions, result = schema.definitions(), {}
    parts = _FUNCTION.split(source)[1:]
    for group, version, kind, body in zip(*[iter(parts)] * 4, strict=True):
        name = f"io.k8s.api.{group}.{version}.{kind}"
        fields = _FIELD.split(body.partition("\n}\n")[0])[1:]
        for field, text in zip(*[iter(fields)] * 2, strict=True):
            if field in definitions.get(name, {}).get("properties", ()) and (match := _VALUES.search(text)):
                result.setdefault(name, {})[field] = json.loads(f"[{match[1]}]")
    return result


def main(directory: str) -> None:
    found = enums(Path(directory, "pkg/generated/openapi/zz_generated.openapi.go").read_text())
    text = json.dumps(found, separators=(",", ":"), sort_keys=True)
    schema.ENUMS_FILE.write_bytes(gzip.compress(text.encode(), compresslevel=9, mtime=0))
    generate.main()  # The published schemas include the values.


if __name__ == "__main__":
    main(*sys.argv[1:])
