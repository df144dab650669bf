"""Token, access and rules reviews, which are evaluated on create and never stored.

Source: kubernetes/kubernetes pkg/registry/authentication, pkg/registry/authorization.
"""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from control_plane.api import errors, internal_types, limits, meta, validation_names
from control_plane.api.errors import FieldError, StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver import offloading
from control_plane.apiserver.authentication.interface import TokenAuthenticator
from control_plane.apiserver.authorization import selector_requirements
from control_plane.apiserver.authorization.interface import AuthorizationAttributes, Authorizer, RuleResolver
from control_plane.apiserver.registry.interface import Registry, Reply, Validating
from control_plane.apiserver.registry.subresources.base import BaseRegistry
from control_plane.apiserver.request import RequestContext, UserInfo

_AUTHENTICATION = "authentication.k8s.io"
_AUTHORIZATION = "authorization.k8s.io"
#: Server-managed metadata, which is dropped from the request.
_SYSTEM_METADATA_FIELDS: Final = (
    "creationTimestamp",
    "uid",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "selfLink",
)
_INVALID_TOKEN_MESSAGE: Final = "invalid bearer token"
_EXACTLY_ONE_ATTRIBUTES_MESSAGE: Final = (
    "exactly one of nonResourceAttributes or resourceAttributes must be specified"
)


def user_info_object(user: UserInfo) -> Object:
    """Converts a user to an ``authentication/v1`` UserInfo without empty fields."""
    result: Object = {}
    if user.name:
        result["username"] = user.name
    if user.uid:
        result["uid"] = user.uid
    if user.groups:
        result["groups"] = list(user.groups)
    if user.extra:
        result["extra"] = {key: list(values) for key, values in user.extra.items()}
    return result


class _Review(BaseRegistry):
    verbs = frozenset(("create",))

    def __init__(self, group: str, kind: str, resource: str) -> None:
        super().__init__(GroupVersionKind(group, "v1", kind), resource, group)

    def _build_review_response(self, obj: Object, status: Object) -> Object:
        response: Object = {
            "kind": self.kind.kind,
            "apiVersion": self.kind.api_version,
            "metadata": _client_metadata(obj),
        }
        if "spec" in obj:
            response["spec"] = obj["spec"]
        response["status"] = status
        return response

    def _invalid_error(self, field_errors: list[FieldError]) -> StatusError:
        """Builds a 422 error without a kind or name, as upstream does."""
        return errors.invalid("", "", field_errors, self._group)


def _client_metadata(obj: Object) -> Object:
    return {
        key: value
        for key, value in (obj.get("metadata") or {}).items()
        if value and key not in _SYSTEM_METADATA_FIELDS
    }


class TokenReviewRegistry(_Review):
    """Authenticates the token in a TokenReview."""

    def __init__(self, authenticator: TokenAuthenticator | None, api_audiences: tuple[str, ...]) -> None:
        super().__init__(_AUTHENTICATION, "TokenReview", "tokenreviews")
        self._authenticator = authenticator
        self._audiences = api_audiences

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        spec = obj.get("spec") or {}
        status: Object
        token = spec.get("token") or ""
        if not token:
            raise errors.bad_request("token is required for TokenReview in authentication")
        await validating(obj, None)
        if self._authenticator is None:
            return self._build_review_response(obj, {"authenticated": False, "user": {}})
        audiences = tuple(spec.get("audiences") or self._audiences)
        try:
            result = await self._authenticator.authenticate_token(token, audiences)
        except StatusError as error:
            # Upstream checks its loopback token first, which adds this message.
            detail = (
                error.message
                if error.message == _INVALID_TOKEN_MESSAGE
                else f"[{_INVALID_TOKEN_MESSAGE}, {error.message}]"
            )
            return self._build_review_response(obj, {"user": {}, "error": detail})
        if result is None:
            status = {"user": {}, "error": _INVALID_TOKEN_MESSAGE} if token.strip() else {"user": {}}
            return self._build_review_response(obj, status)
        status = {"authenticated": True, "user": user_info_object(result.user)}
        # Report which of the requested audiences the token is valid for.
        granted_audiences = [name for name in audiences if name in result.audiences] or list(result.audiences)
        if granted_audiences:
            status["audiences"] = granted_audiences
        return self._build_review_response(obj, status)


class SelfSubjectReviewRegistry(_Review):
    """Returns the caller's identity, for ``kubectl auth whoami``."""

    def __init__(self) -> None:
        super().__init__(_AUTHENTICATION, "SelfSubjectReview", "selfsubjectreviews")

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        await validating(obj, None)
        metadata = {"creationTimestamp": meta.format_time(datetime.now(UTC))}
        return {
            **self._build_review_response({}, {"userInfo": user_info_object(context.user)}),
            "metadata": metadata,
        }


def _authorization_attributes(
    spec: Mapping[str, Any], user: UserInfo
) -> tuple[AuthorizationAttributes, list[str]]:
    """Returns the attributes to authorize, and the selectors that could not be parsed."""
    resource = spec.get("resourceAttributes")
    if resource is None:
        url = spec.get("nonResourceAttributes") or {}
        attributes = AuthorizationAttributes(
            user=user, verb=url.get("verb") or "", is_resource_request=False, path=url.get("path") or ""
        )
        return attributes, []
    fields, has_field_error = selector_requirements.parse_review_field_selector(resource.get("fieldSelector"))
    labels, has_label_error = selector_requirements.parse_review_label_selector(resource.get("labelSelector"))
    problems = [
        f"spec.resourceAttributes.{name} {'partially ' if requirements else ''}ignored due to parse error"
        for name, requirements, has_error in (
            ("fieldSelector", fields, has_field_error),
            ("labelSelector", labels, has_label_error),
        )
        if has_error
    ]
    attributes = AuthorizationAttributes(
        user=user,
        verb=resource.get("verb") or "",
        is_resource_request=True,
        group=resource.get("group") or "",
        version=resource.get("version") or "*",
        namespace=resource.get("namespace") or "",
        resource=resource.get("resource") or "",
        subresource=resource.get("subresource") or "",
        name=resource.get("name") or "",
        field_requirements=fields,
        label_requirements=labels,
    )
    return attributes, problems


def _validate_selectors(resource: Mapping[str, Any]) -> Iterator[FieldError]:
    for name in ("fieldSelector", "labelSelector"):
        selector = resource.get(name)
        if selector is None:
            continue
        path = f"spec.resourceAttributes.{name}"
        raw, requirements = selector.get("rawSelector") or "", selector.get("requirements") or []
        if raw and requirements:
            text = "may not specified at the same time as requirements"
            yield errors.field_invalid(f"{path}.rawSelector", raw, text)
        if not raw and not requirements:
            text = f"when {path} is specified, requirements or rawSelector is required"
            yield errors.field_required(f"{path}.requirements", text)
        for index, requirement in enumerate(requirements):
            yield from _validate_requirement(requirement, f"{path}.requirements[{index}]", name)


def _validate_requirement(requirement: Mapping[str, Any], path: str, selector: str) -> Iterator[FieldError]:
    """Validates a selector requirement. Unknown operators from newer clients are ignored."""
    key, values = requirement.get("key") or "", requirement.get("values") or []
    if selector == "fieldSelector" and not key:
        yield errors.field_required(f"{path}.key", "must be specified")
    operator = requirement.get("operator")
    if operator in ("In", "NotIn") and not values:
        text = "must be specified when `operator` is 'In' or 'NotIn'"
        yield errors.field_required(f"{path}.values", text)
    if operator in ("Exists", "DoesNotExist") and values:
        text = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'"
        yield errors.field_forbidden(f"{path}.values", text)
    if selector == "labelSelector":
        for problem in validation_names.is_qualified_name(key):
            yield errors.field_invalid(f"{path}.key", key, problem)
        if operator in ("In", "NotIn"):
            for number, value in enumerate(values):
                for problem in validation_names.is_label_value(value):
                    yield errors.field_invalid(f"{path}.values[{number}]", value, problem)


class AccessReviewRegistry(_Review):
    """Evaluates SubjectAccessReviews, including the local and self variants."""

    def __init__(self, kind: str, resource: str, authorizer: Authorizer | None) -> None:
        super().__init__(_AUTHORIZATION, kind, resource)
        self._authorizer = authorizer
        self._is_self_review = kind == "SelfSubjectAccessReview"
        self._is_local_review = kind == "LocalSubjectAccessReview"

    def _validate_review(self, obj: Object, namespace: str) -> list[FieldError]:
        spec = obj.get("spec") or {}
        field_errors: list[FieldError] = []
        resource, url = spec.get("resourceAttributes"), spec.get("nonResourceAttributes")
        url_attributes = (
            None if url is None else {"Path": url.get("path") or "", "Verb": url.get("verb") or ""}
        )
        if (resource is None) == (url is None):
            field_errors.append(errors.field_invalid("spec", url_attributes, _EXACTLY_ONE_ATTRIBUTES_MESSAGE))
        if not self._is_self_review and not spec.get("user") and not spec.get("groups"):
            text = "at least one of user or group must be specified"
            field_errors.append(errors.field_invalid("spec.user", "", text))
        if resource is not None:
            field_errors.extend(_validate_selectors(resource))
        allowed_fields = {"managedFields", "namespace"} if self._is_local_review else {"managedFields"}
        if _client_metadata(obj).keys() - allowed_fields:
            text = "must be empty except for namespace" if self._is_local_review else "must be empty"
            field_errors.append(
                internal_types.field_invalid("metadata", "v1.ObjectMeta", _client_metadata(obj), text)
            )
        if self._is_local_review and resource is not None and (resource.get("namespace") or "") != namespace:
            text = "must match metadata.namespace"
            path = "spec.resourceAttributes.namespace"
            field_errors.append(errors.field_invalid(path, resource.get("namespace") or "", text))
        if self._is_local_review and url is not None:
            text = "disallowed on this kind of request"
            field_errors.append(errors.field_invalid("spec.nonResourceAttributes", url_attributes, text))
        return field_errors

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        field_errors = await offloading.run(self._validate_review, obj, namespace)
        groups = len((obj.get("spec") or {}).get("groups") or ())
        if groups > limits.REVIEW_GROUPS:
            field_errors.append(errors.field_too_many("spec.groups", groups, limits.REVIEW_GROUPS))
        if field_errors:
            raise self._invalid_error(field_errors)
        await validating(obj, None)
        spec = obj.get("spec") or {}
        if self._is_self_review:
            user = context.user
        else:
            user_extra = {key: tuple(values) for key, values in (spec.get("extra") or {}).items()}
            user = UserInfo(
                spec.get("user") or "", spec.get("uid") or "", tuple(spec.get("groups") or ()), user_extra
            )
        if self._authorizer is None:
            return self._build_review_response(obj, {"allowed": True})
        attributes, evaluation_errors = await offloading.run(_authorization_attributes, spec, user)
        decision = await self._authorizer.authorize(attributes)
        status: Object = {"allowed": decision.allowed}
        if decision.verdict == "deny":
            status["denied"] = True
        if decision.reason:
            status["reason"] = decision.reason
        problems = [*filter(None, (decision.error,)), *evaluation_errors]
        if problems:
            status["evaluationError"] = "; ".join(problems)
        return self._build_review_response(obj, status)


class RulesReviewRegistry(_Review):
    """Lists the caller's permissions in a namespace."""

    def __init__(self, resolver: RuleResolver | None) -> None:
        super().__init__(_AUTHORIZATION, "SelfSubjectRulesReview", "selfsubjectrulesreviews")
        self._rule_resolver = resolver

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        target_namespace = (obj.get("spec") or {}).get("namespace")
        if not target_namespace:
            raise errors.bad_request("no namespace on request")
        await validating(obj, None)
        if self._rule_resolver is None:
            status: Object = {"resourceRules": [], "nonResourceRules": [], "incomplete": True}
            return self._build_review_response({"spec": {}}, status)
        rules = self._rule_resolver.rules_for(context.user, target_namespace)
        status = {
            "resourceRules": rules.resource,
            "nonResourceRules": rules.non_resource,
            "incomplete": rules.incomplete,
        }
        if rules.error:
            status["evaluationError"] = rules.error
        return self._build_review_response({"spec": {}}, status)


def build_review_registries(
    authenticator: TokenAuthenticator | None,
    authorizer: Authorizer | None,
    resolver: RuleResolver | None,
    api_audiences: tuple[str, ...],
) -> dict[tuple[str, str, str, str], Registry]:
    """All reviews by group, version and resource."""
    table: dict[tuple[str, str, str, str], Registry] = {
        (_AUTHENTICATION, "v1", "tokenreviews", ""): TokenReviewRegistry(authenticator, api_audiences),
        (_AUTHENTICATION, "v1", "selfsubjectreviews", ""): SelfSubjectReviewRegistry(),
        (_AUTHORIZATION, "v1", "selfsubjectrulesreviews", ""): RulesReviewRegistry(resolver),
    }
    for kind in ("SubjectAccessReview", "LocalSubjectAccessReview", "SelfSubjectAccessReview"):
        plural = kind.lower() + "s"
        table[_AUTHORIZATION, "v1", plural, ""] = AccessReviewRegistry(kind, plural, authorizer)
    return table
