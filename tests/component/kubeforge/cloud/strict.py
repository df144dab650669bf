"""AWS validation that boto3 and the simulation skip, based on botocore's service models: lengths, patterns,
enums, ranges, and character sets that only the documentation lists.
"""

import html
import re
from collections.abc import Iterator
from typing import Any

from botocore import exceptions

#: EC2's model has no patterns; its texts have these.
_CHARACTERS = re.compile(
    r"(?:Constraints|Valid characters|Allowed characters are):? a-z, A-Z, 0-9, spaces,? and (\S+?)\.?</p>"
)
_LENGTH = re.compile(r"(?:[Uu]p to|maximum of) (\d+) characters")


def watch(client: Any) -> Any:
    """Make a boto3 client reject what the service would reject, and return the client."""
    client.meta.events.register("before-parameter-build", _validate_request)
    return client


def _validate_request(params: dict[str, Any], model: Any, **kwargs: Any) -> None:
    for violation in shape_violations(params, model.input_shape):
        error = {"Error": {"Code": "InvalidParameterValue", "Message": violation}}
        raise exceptions.ClientError(error, model.name)


def shape_violations(value: Any, shape: Any, name: str = "") -> Iterator[str]:
    """Each nested value that its shape does not allow."""
    if shape.type_name == "structure":
        for key, item in value.items():
            yield from shape_violations(item, shape.members[key], f"{name}.{key}".lstrip("."))
    elif shape.type_name == "list":
        yield from _range_violations(len(value), shape, f"{name}: items")
        for item in value:
            yield from shape_violations(item, shape.member, name)
    elif shape.type_name == "string":
        yield from _string_violations(value, shape, name)
    elif shape.type_name in ("integer", "long"):
        yield from _range_violations(value, shape, name)


def _range_violations(number: int, shape: Any, name: str) -> Iterator[str]:
    minimum, maximum = shape.metadata.get("min", number), shape.metadata.get("max", number)
    if not minimum <= number <= maximum:
        yield f"{name}: {number} is not within {minimum} and {maximum}"


def _string_violations(value: str, shape: Any, name: str) -> Iterator[str]:
    docs = html.unescape(shape.documentation or "")
    yield from _range_violations(len(value), shape, f"{name}: characters")
    if (match := _LENGTH.search(docs)) and len(value) > int(match[1]):
        yield f"{name}: {value!r} is longer than {match[1]} characters"
    if shape.enum and value not in shape.enum:
        yield f"{name}: {value!r} is none of {', '.join(shape.enum[:9])}"
    if (match := _CHARACTERS.search(docs)) and not re.fullmatch(f"[a-zA-Z0-9 {re.escape(match[1])}]*", value):
        yield f"{name}: {value!r} has other characters than a-z, A-Z, 0-9, spaces and {match[1]}"
    if 'must not begin with "internal-"' in docs and (
        value.startswith("internal-") or not re.fullmatch(r"[a-zA-Z0-9](|[-a-zA-Z0-9]*[a-zA-Z0-9])", value)
    ):
        yield f"{name}: {value!r} begins with internal-, or has other characters than letters and hyphens"
    pattern = re.sub(r"\\p\{[LNZ]\}", r"\\w ", shape.metadata.get("pattern", ""))
    if pattern and not re.search(rf"^(?:{pattern})$", value):
        yield f"{name}: {value!r} does not match {pattern}"
