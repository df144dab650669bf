"""Runs a component under Pulumi's mocks and returns the graph of all resources that it requests."""

import asyncio
import warnings
from collections.abc import Callable, Mapping
from concurrent import futures
from typing import Any, Protocol

import pulumi
from pulumi.runtime import mocks, stack
from pulumi.runtime.settings import SETTINGS


class Engine(Protocol):
    """Creates resources, returning each one's ID and its outputs other than the inputs."""

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> tuple[str, dict[str, Any]]: ...

    def invoke(self, token: str, arguments: Mapping[str, Any]) -> dict[str, Any]: ...


class Graph(mocks.Mocks):
    """All resources by kind and name with their requested inputs, and the component's `outputs`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.resources: dict[str, dict[str, Mapping[str, Any]]] = {}
        self.invokes: list[tuple[str, Mapping[str, Any]]] = []
        self.outputs: Any = None

    def new_resource(self, args: mocks.MockResourceArgs) -> tuple[str | None, dict[str, Any]]:
        if not args.custom:
            return "", dict(args.inputs)
        of_kind = self.resources.setdefault(args.typ, {})
        assert args.name not in of_kind, f"{args.typ} {args.name} is there twice"
        of_kind[args.name] = args.inputs
        identity, outputs = self._engine.create(args.typ, args.name, args.inputs)
        return identity, {**args.inputs, **outputs}

    def call(self, args: mocks.MockCallArgs) -> Any:
        self.invokes.append((args.token, args.args))
        return self._engine.invoke(args.token, args.args)

    def resources_of_kind(self, kind: str) -> dict[str, Mapping[str, Any]]:
        """Resources of a kind, whose token ends like this (`ec2/vpc:Vpc` or just `Vpc`)."""
        suffixes = (f":{kind}", f"/{kind}") if ":" not in kind else (kind,)
        matches = [entries for token, entries in self.resources.items() if token.endswith(suffixes)]
        return matches[0] if matches else {}


def build(engine: Engine, component: Callable[[], Any]) -> Graph:
    """The graph of `component()`, whose `outputs` are read."""
    graph = Graph(engine)
    loops = [loop := asyncio.new_event_loop()]
    asyncio.set_event_loop(loop)

    def prepare_thread() -> None:
        # Pulumi makes loops for its threads by itself, and leaves them open.
        loops.append(asyncio.new_event_loop())
        asyncio.set_event_loop(loops[-1])

    loop.set_default_executor(futures.ThreadPoolExecutor(4, initializer=prepare_thread))
    try:
        mocks.set_mocks(graph, project="kubeforge", stack="prod", preview=False)
        SETTINGS.rpc_manager.clear()
        SETTINGS.outputs.clear()

        async def read_outputs() -> None:
            with warnings.catch_warnings():
                # Modules of the SDKs warn of their own old names when they are loaded, at their first use.
                warnings.simplefilter("ignore", DeprecationWarning)
                cluster = component()
            graph.outputs = await pulumi.Output.from_input(cluster.outputs).future()

        loop.run_until_complete(stack.run_pulumi_func(read_outputs))
    finally:
        asyncio.set_event_loop(None)
        loop.run_until_complete(loop.shutdown_default_executor())
        for event_loop in loops:
            event_loop.close()
    return graph
