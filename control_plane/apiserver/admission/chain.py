"""Runs the admission plugins in order, first the mutating and then the validating phase.

Source: k8s.io/apiserver/pkg/admission/chain.go.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from control_plane.api import memo
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.admission.metrics import METRICS
from control_plane.apiserver.admission.plugin import Plugin, Target

#: The plugins for a group, resource, subresource and operation.
_PluginCache = memo.Memo[tuple[str, str, str, Operation], tuple[Plugin, ...]]
_CACHE_SIZE = 4096


class Chain:
    """The enabled admission plugins, in the order in which they run."""

    def __init__(self, plugins: Sequence[Plugin]) -> None:
        self.plugins = tuple(plugins)
        self._mutating_plugin_cache: _PluginCache = memo.Memo(_CACHE_SIZE)
        self._validating_plugin_cache: _PluginCache = memo.Memo(_CACHE_SIZE)

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        key = (attributes.group, attributes.resource, attributes.subresource, attributes.operation)
        plugins = self._mutating_plugin_cache.get(key)
        if plugins is None:
            plugins = tuple(
                admission_plugin
                for admission_plugin in self.plugins
                if admission_plugin.is_mutating(Target(*key[:3]), key[3])
            )
            self._mutating_plugin_cache.store(key, plugins)
        start, is_rejected = time.perf_counter(), True
        try:
            for plugin in plugins:
                await plugin.mutate(attributes)
            reinvocation = attributes.reinvocation
            if reinvocation is not None and reinvocation.required and not reinvocation.again:
                # Every plugin sees the changes of webhooks and policies, which follow their own
                # reinvocationPolicy.
                reinvocation.again = True
                for plugin in plugins:
                    await plugin.mutate(attributes)
            is_rejected = False
        finally:
            METRICS.observe("admit", attributes.operation, time.perf_counter() - start, rejected=is_rejected)

    async def validate(self, attributes: AdmissionAttributes) -> None:
        key = (attributes.group, attributes.resource, attributes.subresource, attributes.operation)
        plugins = self._validating_plugin_cache.get(key)
        if plugins is None:
            plugins = tuple(
                admission_plugin
                for admission_plugin in self.plugins
                if admission_plugin.is_validating(Target(*key[:3]), key[3])
            )
            self._validating_plugin_cache.store(key, plugins)
        start, is_rejected = time.perf_counter(), True
        try:
            for plugin in plugins:
                await plugin.validate(attributes)
            is_rejected = False
        finally:
            METRICS.observe(
                "validate", attributes.operation, time.perf_counter() - start, rejected=is_rejected
            )
