"""Validates requests against the API discovery documents shipped with Google's client."""

import importlib.resources
import json
import re
from typing import Any

_TYPES: dict[str, type | tuple[type, ...]] = {
    "string": str,
    "boolean": bool,
    "integer": int,
    "number": (int, float),
    "any": object,
}


class ApiRejection(Exception):
    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


class DiscoveryDocument:
    """Google's discovery document for an API (`compute.v1`): methods by path, schemas by name."""

    def __init__(self, name: str) -> None:
        directory = importlib.resources.files("googleapiclient.discovery_cache") / "documents"
        document = json.loads((directory / f"{name}.json").read_text())
        self._schemas = document["schemas"]
        self._common = document["parameters"]
        self._methods = [
            (method["httpMethod"], self._path_pattern(method["flatPath"]), name, action, method)
            for name, resource in document["resources"].items()
            for action, method in resource.get("methods", {}).items()
        ]

    @staticmethod
    def _path_pattern(path: str) -> re.Pattern[str]:
        return re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", path) + "$")

    def method(self, verb: str, path: str) -> tuple[str, str, dict[str, str], Any]:
        """Collection, action, path parameters, and the method's description."""
        for method_verb, pattern, name, action, method in self._methods:
            match = pattern.match(path)
            if method_verb == verb and match:
                return name, action, match.groupdict(), method
        raise ApiRejection(404, f"no such method: {verb} {path}")

    def check_parameters(self, method: Any, path: dict[str, str], query: dict[str, str]) -> None:
        allowed = {**self._common, **method["parameters"]}
        for name, value in {**path, **query}.items():
            if name not in allowed:
                raise ApiRejection(400, f"unknown parameter {name}")
            pattern = allowed[name].get("pattern")
            if pattern and not re.fullmatch(pattern, value):
                raise ApiRejection(400, f"parameter {name}: {value!r} does not match {pattern}")
        for name, parameter in method["parameters"].items():
            if parameter.get("required") and name not in {**path, **query}:
                raise ApiRejection(400, f"parameter {name} is missing")

    def check_body(self, method: Any, body: Any) -> None:
        request = method.get("request")
        if (request is None) != (body is None):
            raise ApiRejection(400, "a body where none belongs, or none where one does")
        if request is not None:
            self.check(request, body, request["$ref"])

    def check(self, schema: Any, value: Any, field_path: str) -> None:
        if "$ref" in schema:
            schema = self._schemas[schema["$ref"]]
        kind = schema.get("type", "object")
        if kind == "object":
            if not isinstance(value, dict):
                raise ApiRejection(400, f"{field_path}: {value!r} is no object")
            for key, child in value.items():
                child_schema = (schema.get("properties") or {}).get(key) or schema.get("additionalProperties")
                if child_schema is None:
                    raise ApiRejection(400, f"{field_path}.{key}: unknown field")
                if (
                    child_schema.get("readOnly")
                    or "[Output Only]" in str(child_schema.get("description", ""))[:30]
                ):
                    raise ApiRejection(400, f"{field_path}.{key}: is the server's to set")
                self.check(child_schema, child, f"{field_path}.{key}")
        elif kind == "array":
            if not isinstance(value, list):
                raise ApiRejection(400, f"{field_path}: {value!r} is no list")
            for number, child in enumerate(value):
                self.check(schema["items"], child, f"{field_path}[{number}]")
        else:
            if not isinstance(value, _TYPES[kind]) or (kind == "integer" and isinstance(value, bool)):
                raise ApiRejection(400, f"{field_path}: {value!r} is no {kind}")
            if "enum" in schema and value not in schema["enum"]:
                raise ApiRejection(400, f"{field_path}: {value!r} is none of {schema['enum']}")
            if "pattern" in schema and not re.fullmatch(schema["pattern"], value):
                raise ApiRejection(400, f"{field_path}: {value!r} does not match {schema['pattern']}")
