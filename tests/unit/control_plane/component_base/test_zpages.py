"""``/statusz`` and ``/flagz`` return text by default, and structured objects on request."""

import json

import pytest
import yaml

from control_plane.component_base import flags, zpages

FLAGS = flags.FlagSet(
    "thing",
    (
        flags.Flag("modes", "strings", ("Node", "RBAC")),
        flags.Flag("period", "duration", 90.0),
        flags.Flag("on", "bool", True),
        flags.Flag("gates", "map"),
    ),
)
PAGES = zpages.Pages(
    "thing", FLAGS.parse(["--gates=A=true,B=false"]).formatted_values(), ("/healthz/ping", "/apis/apps")
)


def test_flagz_formats_values_like_go() -> None:
    page = PAGES.render_page("/flagz", "application/json;v=v1beta1;g=config.k8s.io;as=Flagz")
    assert (page.status, page.headers) == (200, ())
    document = json.loads(page.body)
    assert (document["apiVersion"], document["kind"]) == ("config.k8s.io/v1beta1", "Flagz")
    assert document["metadata"] == {"name": "thing"}
    flag_values = document["flags"]
    assert (flag_values["modes"], flag_values["period"], flag_values["on"]) == (
        "[Node,RBAC]",
        "1m30s",
        "true",
    )
    assert flag_values["gates"] == "A=true,B=false"


@pytest.mark.parametrize("accept", ["", "*/*", "text/plain", "application/json;as=Nothing, */*;q=0.1"])
def test_statusz_defaults_to_plain_text(accept: str) -> None:
    page = PAGES.render_page("/statusz", accept)
    lines = page.body.decode().splitlines()
    assert page.status == 200 and page.content_type.startswith("text/plain")
    assert lines[1] == "thing statusz"
    assert lines[-1].startswith("Paths") and lines[-1].endswith(" /flagz /healthz /statusz")


def test_statusz_v1alpha1_gets_deprecation_warning() -> None:
    page = PAGES.render_page("/statusz", "application/yaml;v=v1alpha1;g=config.k8s.io;as=Statusz")
    assert yaml.safe_load(page.body)["paths"] == ["/flagz", "/healthz", "/statusz"]
    assert "deprecated" in dict(page.headers)["Warning"]


@pytest.mark.parametrize(
    "accept",
    [
        "application/json",
        "application/xml",
        "application/json;v=v1beta1;g=config.k8s.io;as=Flagz",
        "text/plain;q=x;as=y",
    ],
)
def test_unsupported_accept_header_returns_406(accept: str) -> None:
    assert PAGES.render_page("/statusz", accept).status == 406
