"""Pulumi's provider protocol in front of a simulated cloud, so that the real engine runs our stacks.

    world = AwsCloud(...)                       # a `SimulatedCloud`
    with plugin.serve(world) as served:         # one gRPC server, in the test's own process
        monkeypatch.setenv("PULUMI_DEBUG_PROVIDERS", f"aws:{served.port}")
        served.fail("work-2", "VcpuLimitExceeded: ...")

The engine, not this module, keeps the state, orders the steps, and calls several resources' at once. A world
only answers for one resource at a time; see `SimulatedCloud` for what it must know.
"""

import contextlib
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent import futures
from typing import Any, Protocol

import grpc
from google.protobuf import empty_pb2, json_format, struct_pb2
from pulumi.runtime.proto import plugin_pb2, provider_pb2, provider_pb2_grpc

UNKNOWN = "04da6b54-80e4-46f7-96ec-b56ff0331ba9"
"""Stands in a preview's inputs for every value that only a resource not yet made will give."""
type Properties = dict[str, Any]


class CloudRejection(Exception):
    """The cloud rejected the request. The engine shows its message to the user."""


class SimulatedCloud(Protocol):
    """A simulated cloud. `kind` is Pulumi's token (`aws:ec2/vpc:Vpc`) and `name` the resource's name in the
    program. Properties are Pulumi's, in camelCase, with whole numbers as int. Several threads call it at
    once. Any exception rejects only that call, and the engine reports its text.
    """

    def check(self, kind: str, name: str, inputs: Properties) -> Properties:
        """Reject invalid inputs (also in previews, where some are `UNKNOWN`) and add defaults such as names.
        The engine stores the result and passes it to `create`.
        """

    def replaces(self, kind: str, changed: Collection[str]) -> Collection[str]:
        """Return the changed inputs that cannot be updated in place and so force a replacement."""

    def create(self, kind: str, name: str, inputs: Properties) -> tuple[str, Properties]:
        """Create the resource, and return its ID and its outputs other than the inputs."""

    def read(self, kind: str, identity: str, last_outputs: Properties) -> Properties | None:
        """Return the current state, including external changes, or None if the resource is gone.

        `last_outputs` holds only its inputs if the engine never saw the result.
        """

    def update(self, kind: str, identity: str, old: Properties, new: Properties) -> Properties:
        """Update the resource from the old outputs to the new inputs; return its additional outputs."""

    def delete(self, kind: str, identity: str, last_outputs: Properties) -> None:
        """Delete the resource. It is not an error if it is already gone."""

    def invoke(self, token: str, arguments: Properties) -> Properties:
        """Run a provider function such as `aws:ec2/getAmi:getAmi`."""


type Hook = Callable[[str, str, str], None]


class Plugin(provider_pb2_grpc.ResourceProviderServicer):  # type: ignore[misc]
    """Translates the engine's calls into calls to the simulated cloud.

    `hook(when, verb, urn)` is called "before" and "after" each create, update and delete, while the engine
    waits. It may raise, wait or kill the engine.
    """

    def __init__(self, world: SimulatedCloud) -> None:
        self.world = world
        self.port = 0
        self.hook: Hook = lambda phase, verb, urn: None
        self.calls: list[tuple[str, str]] = []
        """Verbs and URNs of all that was created, updated or deleted, also in vain."""
        self.reshaped_inputs: frozenset[str] = getattr(world, "RESHAPED_INPUTS", frozenset())
        """Inputs whose outputs have another form."""
        self._failures: dict[str, str] = {}
        self._active_calls, self._calls_changed = 0, threading.Condition()

    def wait_until_idle(self) -> None:
        """Wait for the calls that a killed engine had started."""
        with self._calls_changed:
            assert self._calls_changed.wait_for(lambda: not self._active_calls, 300)

    def fail(self, part: str, message: str = "") -> None:
        """Fail resources with `part` in their URN with this message. Without a message, stop failing."""
        self._failures[part] = message

    @contextlib.contextmanager
    def _call(self, verb: str, urn: str, context: Any) -> Iterator[None]:
        with self._calls_changed:
            self._active_calls += 1
        try:
            if verb in ("create", "update", "delete"):
                self.calls.append((verb, urn))
                for part, message in self._failures.items():
                    if message and part in urn:
                        raise CloudRejection(message)
                self.hook("before", verb, urn)
            yield
            if verb in ("create", "update", "delete"):
                self.hook("after", verb, urn)
        except Exception as error:
            context.abort(grpc.StatusCode.UNKNOWN, str(error) or repr(error))
        finally:
            with self._calls_changed:
                self._active_calls -= 1
                self._calls_changed.notify_all()

    # -- what the engine asks once

    def GetPluginInfo(self, request: Any, context: Any) -> Any:
        return plugin_pb2.PluginInfo(version="0.0.0")

    def Attach(self, request: Any, context: Any) -> Any:
        return empty_pb2.Empty()

    def CheckConfig(self, request: Any, context: Any) -> Any:
        return provider_pb2.CheckResponse(inputs=request.news)

    def DiffConfig(self, request: Any, context: Any) -> Any:
        return provider_pb2.DiffResponse(changes=provider_pb2.DiffResponse.DIFF_NONE)

    def Configure(self, request: Any, context: Any) -> Any:
        return provider_pb2.ConfigureResponse(supportsPreview=True)

    def Cancel(self, request: Any, context: Any) -> Any:
        return empty_pb2.Empty()

    # -- for each resource

    def Check(self, request: Any, context: Any) -> Any:
        kind, name = _parse_urn(request.urn)
        inputs = _from_struct(request.news)
        try:
            checked = _to_struct(self.world.check(kind, name, inputs))
        except Exception as error:
            failure = provider_pb2.CheckFailure(reason=str(error) or repr(error))
            return provider_pb2.CheckResponse(inputs=request.news, failures=[failure])
        return provider_pb2.CheckResponse(inputs=checked)

    def Diff(self, request: Any, context: Any) -> Any:
        old, new = _from_struct(request.old_inputs), _from_struct(request.news)
        changed = {name for name in {*old, *new} if old.get(name) != new.get(name)}
        changed -= set(request.ignoreChanges)
        if not changed:
            return provider_pb2.DiffResponse(changes=provider_pb2.DiffResponse.DIFF_NONE)
        return provider_pb2.DiffResponse(
            changes=provider_pb2.DiffResponse.DIFF_SOME,
            diffs=sorted(changed),
            replaces=sorted(self.world.replaces(_parse_urn(request.urn)[0], changed)),
        )

    def Create(self, request: Any, context: Any) -> Any:
        inputs = _from_struct(request.properties)
        if request.preview:
            # What is told in another form than it is asked for is not known yet.
            known_inputs = {key: value for key, value in inputs.items() if key not in self.reshaped_inputs}
            return provider_pb2.CreateResponse(properties=_to_struct(known_inputs))
        with self._call("create", request.urn, context):
            identity, extra = self.world.create(*_parse_urn(request.urn), _from_struct(request.properties))
        return provider_pb2.CreateResponse(id=identity, properties=_to_struct({**inputs, **extra}))

    def Read(self, request: Any, context: Any) -> Any:
        inputs = _from_struct(request.inputs)
        with self._call("read", request.urn, context):
            last_outputs = _from_struct(request.properties) or inputs
            current = self.world.read(_parse_urn(request.urn)[0], request.id, last_outputs)
        if current is None:
            return provider_pb2.ReadResponse()
        # What was changed from outside shows in the inputs, so that the next update sets it right.
        now = {name: _filter_to_requested(current.get(name, value), value) for name, value in inputs.items()}
        if imported := getattr(self.world, "imported", None):
            # Real providers also import some inputs that the program never set, such as attached disks.
            now = imported(_parse_urn(request.urn)[0], request.id, now)
        return provider_pb2.ReadResponse(
            id=request.id, properties=_to_struct(current), inputs=_to_struct(now)
        )

    def Update(self, request: Any, context: Any) -> Any:
        old, new = _from_struct(request.olds), _from_struct(request.news)
        extra = {name: value for name, value in old.items() if name not in _from_struct(request.old_inputs)}
        updated: Properties = {}
        if not request.preview:
            with self._call("update", request.urn, context):
                updated = self.world.update(_parse_urn(request.urn)[0], request.id, old, dict(new))
        preserved = {name: old[name] for name in self.reshaped_inputs if name in old}
        return provider_pb2.UpdateResponse(properties=_to_struct({**extra, **new, **updated, **preserved}))

    def Delete(self, request: Any, context: Any) -> Any:
        with self._call("delete", request.urn, context):
            self.world.delete(_parse_urn(request.urn)[0], request.id, _from_struct(request.properties))
        return empty_pb2.Empty()

    def Invoke(self, request: Any, context: Any) -> Any:
        with self._call("invoke", request.tok, context):
            response = self.world.invoke(request.tok, _from_struct(request.args))
        fields: Any = {"return": _to_struct(response)}
        return provider_pb2.InvokeResponse(**fields)


def _parse_urn(urn: str) -> tuple[str, str]:
    """Kind and name: urn:pulumi:STACK::PROJECT::PARENT$KIND::NAME."""
    _, _, kinds, name = urn.split("::", 3)
    return kinds.rpartition("$")[2], name


def _filter_to_requested(actual: Any, requested: Any) -> Any:
    """Reduce the current state to the requested fields, because the cloud adds nested ones."""
    if isinstance(actual, dict) and isinstance(requested, dict):
        return {
            key: _filter_to_requested(actual[key], value) for key, value in requested.items() if key in actual
        }
    if isinstance(actual, list) and isinstance(requested, list) and len(actual) == len(requested):
        return [_filter_to_requested(item, value) for item, value in zip(actual, requested, strict=True)]
    # Some are told in another form than they are asked for.
    return actual if isinstance(actual, type(requested)) else requested


def _to_struct(value: Mapping[str, Any]) -> struct_pb2.Struct:
    return json_format.ParseDict(value, struct_pb2.Struct())


def _from_struct(value: struct_pb2.Struct) -> Properties:
    properties: Properties = _floats_to_ints(json_format.MessageToDict(value))
    return properties


def _floats_to_ints(value: Any) -> Any:
    """Convert whole numbers to int, because the wire format has only floats."""
    if isinstance(value, dict):
        return {key: _floats_to_ints(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_floats_to_ints(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


@contextlib.contextmanager
def serve(world: SimulatedCloud) -> Iterator[Plugin]:
    """Serve the engine's calls on a free local port."""
    plugin = Plugin(world)
    with futures.ThreadPoolExecutor(16) as pool:
        server = grpc.server(pool)
        provider_pb2_grpc.add_ResourceProviderServicer_to_server(plugin, server)
        plugin.port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield plugin
        finally:
            server.stop(None).wait(20)
