"""Writes templates/inventory.schema.json, the JSON schema that `kubeforge schema` prints. Run ``make docs``.

Types, defaults and descriptions come from `kubeforge.config`. The schema
accepts all that `kubeforge.config.decode` does, such as "6443" for a number, and a Jinja template for any
value. Most values therefore also have the type string, with a `pattern`, which applies only to strings.
"""

import datetime
import ipaddress
import json
import re
import types
import typing
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from kubeforge.config import backups, families, kubelets, schema
from kubeforge.inventory import validate, validate_provisioned
from kubeforge.inventory.reader import KUBEFORGE_VARIABLES
from scripts import settings_descriptions, settings_page

FILE = Path(__file__).parents[1] / "templates/inventory.schema.json"
type Schema = dict[str, Any]

_JINJA = r"\{[{%]"
_TEMPLATE = {"type": "string", "pattern": _JINJA}
_NAME = r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_LABEL_KEY = rf"([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?{_NAME}"
_ADDRESS = r"[0-9.]+|[0-9A-Fa-f.]*:[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*"
_CIDR = r"\s*[0-9A-Fa-f:.]+(/[0-9.]+)?\s*"
_BOOLEAN = r"^\s*(true|True|TRUE|false|False|FALSE|yes|Yes|YES|no|No|NO|on|On|ON|off|Off|OFF|0|1)\s*$"


def _pattern_schema(pattern: str) -> Schema:
    return {"type": ["string", "integer"], "pattern": f"{pattern}|{_JINJA}"}


def _collection_schema(kind: str, **keywords: Any) -> Schema:
    return {"type": [kind, "string"], "pattern": _JINJA, **keywords}


def _nullable_schema(value: Schema) -> Schema:
    if "type" in value:
        return value | {"type": [*value["type"], "null"]}
    return {"anyOf": [*value["anyOf"], {"type": "null"}]}


def _labels_schema(*value_types: str) -> Schema:
    value = _pattern_schema(f"^({_NAME})?$") | {"type": value_types}
    return _collection_schema(
        "object", propertyNames={"pattern": f"^{_LABEL_KEY}$"}, additionalProperties=value
    )


def _enum_schema(*choices: Any) -> Schema:
    return {"anyOf": [{"enum": choices}, _TEMPLATE]}


_POOL_TAINT = _collection_schema(
    "object",
    properties={
        "key": _pattern_schema(f"^{_LABEL_KEY}$"),
        "value": _pattern_schema(f"^({_NAME})?$"),
        "effect": _enum_schema(*validate_provisioned.TAINT_EFFECTS),
    },
    required=["key", "effect"],
    additionalProperties=False,
)
_REFINEMENTS: dict[str, Schema] = {
    "api.host": _pattern_schema(rf"^([\w.-]*|{_ADDRESS})$"),
    "component_flags": {"propertyNames": {"enum": validate.COMPONENTS}},
    "labels": _labels_schema("string", "integer"),
    "node_selector": _labels_schema("string", "integer"),
    "taints": {"items": _POOL_TAINT},
}
"""Rules that validation adds to a setting's type, by the setting's name in its section."""


def _schema_for_type(hint: Any) -> Schema:
    """Return the schema of a type."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if hint == backups.Schedule:
        return {"anyOf": [_schema_for_type(str), {"enum": [False]}]}
    if origin is Annotated:
        meta = arguments[1]
        if meta.pattern:
            return _pattern_schema(meta.pattern) | {"patternErrorMessage": f"Expected {meta.description}."}
        return _schema_for_type(arguments[0]) | {"minimum": meta.ge, "maximum": meta.le}
    if origin is Literal:
        return _enum_schema(*arguments)
    if hint == families.Address | None:
        return {"type": ["string", "null"], "pattern": f"^({_ADDRESS})?$|{_JINJA}"}
    if origin in (typing.Union, types.UnionType):
        options = [_schema_for_type(argument) for argument in arguments if argument is not types.NoneType]
        union = options[0] if len(options) == 1 else {"anyOf": options}
        return _nullable_schema(union) if types.NoneType in arguments else union
    if origin is tuple:
        return _collection_schema("array", items=_schema_for_type(arguments[0]))
    if origin is dict:
        return _collection_schema("object", additionalProperties=_schema_for_type(arguments[1]))
    if hint is kubelets.KubeletSettings:
        return {"allOf": [{"$ref": "#/definitions/kubelet"}]}
    if _is_struct(hint):
        return _struct_schema(hint)
    return _SCALARS[hint]


_SCALARS: dict[Any, Schema] = {
    Any: {},
    str: {"type": ["string", "integer"]},
    int: {"type": ["integer", "string"], "pattern": rf"^\s*-?[0-9]+\s*$|{_JINJA}"},
    float: {"type": ["number", "string"], "pattern": _JINJA},
    bool: {"type": ["boolean", "integer", "string"], "minimum": 0, "maximum": 1}
    | {"pattern": f"{_BOOLEAN}|{_JINJA}", "patternErrorMessage": "Expected true or false."},
    datetime.timedelta: {"type": ["string"], "pattern": f"^([0-9]+[dhms])+$|{_JINJA}"}
    | {"patternErrorMessage": "Expected a duration like 365d, 12h or 1h30m."},
    ipaddress.IPv4Network: {"type": ["string"], "pattern": f"^[0-9.]+(/[0-9.]+)?$|{_JINJA}"},
    families.Networks: {"type": ["string", "array"], "items": {"type": "string"}}
    | {"pattern": f"^{_CIDR}(,{_CIDR})?,?$|{_JINJA}", "patternErrorMessage": f"Expected {families.EXAMPLE}."},
}


def _is_struct(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, msgspec.Struct)


def _plain_description(kind: type[msgspec.Struct], name: str) -> str:
    """Return a setting's description without its links, which only the manual renders."""
    return re.sub(r"\[([^\]]+)\]\([^)]+\)", r"\1", settings_descriptions.describe(kind, name))


def _struct_schema(kind: type[msgspec.Struct], prefix: str = "") -> Schema:
    """Return the schema of a group of settings.

    Raises: KeyError for a setting or group without a description.
    """
    hints = typing.get_type_hints(kind, include_extras=True)
    properties = {}
    for field in msgspec.structs.fields(kind):
        name, hint = prefix + field.name, hints[field.name]
        description = _plain_description(kind, field.name)
        if _is_struct(hint) and hint is not kubelets.KubeletSettings:
            value = _nullable_schema(_struct_schema(hint, f"{name}."))
        else:
            value = _schema_for_type(hint) | _REFINEMENTS.get(name, {})
            if not field.required and not _is_struct(hint):
                has_factory = field.default_factory is not msgspec.NODEFAULT
                value["default"] = _default_as_written(
                    field.default_factory() if has_factory else field.default
                )
        properties[field.name] = {"description": description, **value}
    group = _collection_schema("object", properties=properties, additionalProperties=False)
    required = [field.name for field in msgspec.structs.fields(kind) if field.required]
    return group | ({"required": required} if required else {})


def _default_as_written(default: Any) -> Any:
    """Return a default as users write it."""
    if isinstance(default, datetime.timedelta):
        return settings_page.format_duration(default)
    if isinstance(default, families.Networks | ipaddress.IPv4Network):
        return str(default)
    if isinstance(default, tuple):
        return [_default_as_written(item) for item in default]
    if isinstance(default, msgspec.Struct):
        required = [field.name for field in msgspec.structs.fields(default) if field.required]
        return {name: getattr(default, name) for name in required}
    return default


def _variables_schema() -> Schema:
    """Return the schema of a group's or host's variables. Only unknown `kubeforge_` variables are errors."""
    effects = "|".join(validate_provisioned.TAINT_EFFECTS)
    taint = {"pattern": f"^{_LABEL_KEY}(=({_NAME})?)?:({effects})$|{_JINJA}"}
    taint["patternErrorMessage"] = "Expected key=value:NoSchedule (or PreferNoSchedule, NoExecute)."
    properties = {
        "kubeforge": {
            "description": "The cluster's settings.",
            **_nullable_schema(_schema_for_type(schema.ClusterSettings)),
        },
        "kubeforge_address": {
            "description": "The address at which the other machines reach it, if that is not ansible_host.",
            "type": ["string", "null"],
        },
        "kubeforge_node_labels": {
            "description": "Node labels.",
            **_nullable_schema(_labels_schema("string", "number", "boolean", "null")),
        },
        "kubeforge_node_taints": {
            "description": "Node taints, such as dedicated=batch:NoSchedule.",
            "type": ["array", "string", "null"],
            "items": {"type": "string", **taint},
            **taint,
        },
        "kubelet": {
            "description": "The machine's kubelet settings.",
            **_schema_for_type(kubelets.KubeletSettings),
        },
        "ansible_host": {"description": "The machine's name or address for SSH."},
        "ansible_port": {"description": "The SSH port.", **_nullable_schema(_schema_for_type(int))},
        "ansible_user": {"description": "The SSH user: root, or a user with sudo."},
        "ansible_ssh_private_key_file": {"description": "The private key for SSH."},
    }
    unknown = f"^(?!({'|'.join(KUBEFORGE_VARIABLES)})$)kubeforge_"
    return {"type": ["object", "null"], "properties": properties, "patternProperties": {unknown: False}}


def render() -> str:
    """Return the schema."""
    group, variables = {"$ref": "#/definitions/group"}, {"$ref": "#/definitions/variables"}
    groups = {
        "control_plane": "Machines that run the control plane. Use an odd number.",
        "workers": "Machines that run pods.",
        "etcd": "Dedicated etcd members. Without this group, etcd runs on the control plane.",
        "load_balancer": "Machines that run HAProxy for the API. Without them, it runs on the control plane.",
    }
    document = {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "$comment": "Generated from KubeForge's settings. `kubeforge schema` prints the current version.",
        "title": "KubeForge inventory",
        "type": "object",
        "properties": {"all": group},
        "additionalProperties": group,
        "definitions": {
            "group": {
                "type": ["object", "null"],
                "properties": {
                    "hosts": {"type": ["object", "string", "null"], "additionalProperties": variables},
                    "children": {
                        "type": ["object", "string", "null"],
                        "properties": {
                            name: {"description": text, "allOf": [group]} for name, text in groups.items()
                        },
                        "additionalProperties": group,
                    },
                    "vars": variables,
                },
                "additionalProperties": False,
            },
            "variables": _variables_schema(),
            "kubelet": _nullable_schema(_struct_schema(kubelets.KubeletSettings)),
        },
    }
    return json.dumps(document, indent=1) + "\n"


if __name__ == "__main__":
    FILE.write_text(render())
