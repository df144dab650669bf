"""The variables and types that are available to admission expressions.

Source: k8s.io/apiserver/pkg/admission/plugin/cel (compile.go, composition.go, mutation.go).
"""

from collections.abc import Callable
from functools import cache
from typing import Final

from control_plane.lib.cel import errors, types
from control_plane.lib.cel.environment import Environment, Program
from control_plane.lib.cel.library import authz, jsonpatch
from control_plane.lib.cel.types import BOOL, DYN, INT, NULL, STRING, TIMESTAMP, Type, list_of, map_of

AUTHORIZER: Final = "authorizer"
REQUEST_RESOURCE: Final = "authorizer.requestResource"
VARIABLES_TYPE: Final = "kubernetes.variables"

#: What each kind of expression must evaluate to.
CONDITION: Final = (BOOL,)
MESSAGE: Final = (STRING,)
ANNOTATION: Final = (STRING, NULL)
JSON_PATCH: Final = (list_of(jsonpatch.JSON_PATCH),)
APPLY_CONFIGURATION: Final = (jsonpatch.OBJECT,)


@cache
def request_type() -> Type:
    """Returns the type of ``request``, an AdmissionRequest without the objects."""
    kind = types.object_type(
        "kubernetes.GroupVersionKind", {"group": STRING, "version": STRING, "kind": STRING}
    )
    resource = types.object_type(
        "kubernetes.GroupVersionResource", {"group": STRING, "version": STRING, "resource": STRING}
    )
    user = types.object_type(
        "kubernetes.UserInfo",
        {
            "username": STRING,
            "uid": STRING,
            "groups": list_of(STRING),
            "extra": map_of(STRING, list_of(STRING)),
        },
    )
    return types.object_type(
        "kubernetes.AdmissionRequest",
        {
            "kind": kind,
            "resource": resource,
            "subResource": STRING,
            "requestKind": kind,
            "requestResource": resource,
            "requestSubResource": STRING,
            "name": STRING,
            "namespace": STRING,
            "operation": STRING,
            "userInfo": user,
            "dryRun": BOOL,
            "options": DYN,
        },
    )


@cache
def namespace_type() -> Type:
    """Returns the type of ``namespaceObject``, which is null for cluster-scoped requests."""
    condition = types.object_type(
        "kubernetes.NamespaceCondition",
        {
            "status": STRING,
            "type": STRING,
            "lastTransitionTime": TIMESTAMP,
            "message": STRING,
            "reason": STRING,
        },
    )
    metadata = types.object_type(
        "kubernetes.NamespaceMetadata",
        {
            "name": STRING,
            "generateName": STRING,
            "namespace": STRING,
            "labels": map_of(STRING, STRING),
            "annotations": map_of(STRING, STRING),
            "UID": STRING,
            "uid": STRING,
            "creationTimestamp": TIMESTAMP,
            "deletionGracePeriodSeconds": INT,
            "deletionTimestamp": TIMESTAMP,
            "generation": INT,
            "resourceVersion": STRING,
            "finalizers": list_of(STRING),
        },
    )
    return types.object_type(
        "kubernetes.Namespace",
        {
            "metadata": metadata,
            "spec": types.object_type("kubernetes.NamespaceSpec", {"finalizers": list_of(STRING)}),
            "status": types.object_type(
                "kubernetes.NamespaceStatus", {"conditions": list_of(condition), "phase": STRING}
            ),
        },
    )


@cache
def build_admission_environment(params: bool, authorizer: bool, mutation: bool) -> Environment:
    """Returns the environment for untyped objects. ``mutation`` adds the types that mutations build."""
    declared_types: dict[str, Type] = {
        "object": DYN,
        "oldObject": DYN,
        "request": request_type(),
        "namespaceObject": namespace_type(),
    }
    if params:
        declared_types["params"] = DYN
    if authorizer:
        declared_types[AUTHORIZER] = authz.AUTHORIZER
        declared_types[REQUEST_RESOURCE] = authz.RESOURCE_CHECK
    structs = jsonpatch.resolve_struct_type if mutation else None
    return Environment.kubernetes_base_environment().extend(declared_types, structs)


type Environments = Callable[[bool], Environment]


class Compiler:
    """Compiles a policy's expressions. A variable can use only the variables before it.

    ``environments`` provides the environment with or without the authorizer. ``composed`` declares
    ``variables`` even if there are none.
    """

    def __init__(self, environments: Environments, *, composed: bool = False) -> None:
        self._environments = environments
        self._has_variable_composition = composed
        self._variable_types: dict[str, Type] = {}

    def declare_variable(self, name: str, source: str) -> Program:
        """Compiles and declares a variable.

        Raises: CompileError. The variable is then declared as dyn, to avoid follow-on errors.
        """
        try:
            program = self.compile(source)
        except errors.CompileError:
            self._variable_types[name] = types.DYN
            raise
        self._variable_types[name] = program.result_type
        return program

    def compile(
        self, source: str, result: tuple[Type, ...] | None = None, *, authorizer: bool = True
    ) -> Program:
        """Compiles an expression with the variables declared so far.

        Raises: CompileError.
        """
        return self._environment_with_variables(authorizer).compile(source, result=result)

    def check(self, source: str) -> None:
        """Type-checks an expression without building a program.

        Raises: CompileError.
        """
        self._environment_with_variables(True).check(source)

    def _environment_with_variables(self, with_authorizer: bool) -> Environment:
        base_environment = self._environments(with_authorizer)
        if not self._has_variable_composition and not self._variable_types:
            return base_environment
        return base_environment.extend({"variables": types.object_type(VARIABLES_TYPE, self._variable_types)})


def create_compiler(*, params: bool, mutation: bool = False, composed: bool = False) -> Compiler:
    """Returns a compiler for a policy whose objects can be of any kind."""
    return Compiler(
        lambda authorizer: build_admission_environment(params, authorizer, mutation), composed=composed
    )


def compile_error_message(error: errors.CompileError) -> str:
    """Returns the message for a compile error."""
    return str(error)
