"""Deletes Services' load balancers, which are untracked and would block deleting the network."""

from collections.abc import Callable

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, is_deleting, name_of, namespace_of
from control_plane.api.resources import SERVICES
from control_plane.client import rest
from kubeforge import errors, waiting

type Progress = Callable[[str, str], None]
TIMEOUT_SECONDS = 900.0
"""Seconds for the cloud to delete the next one, as in upstream's tests. It usually takes 30."""
POLL = 1.0
FINALIZER = "service.kubernetes.io/load-balancer-cleanup"


async def delete_load_balancers(api: rest.Client, progress: Progress) -> None:
    """Delete the Services that have or are about to get a load balancer, and wait until they are gone.

    Raises: errors.VerifyError after TIMEOUT_SECONDS without progress;
    rest.Unavailable, api_errors.StatusError.
    """
    wait, last_error = (
        waiting.ProgressTimeout(TIMEOUT_SECONDS, POLL, report=lambda text: progress("", text)),
        "",
    )
    while services := await list_load_balancer_services(api):
        names = ", ".join(sorted(f"{namespace_of(service)}/{name_of(service)}" for service in services))
        for service in (service for service in services if not is_deleting(service)):
            try:
                await api.delete(SERVICES, name_of(service), namespace_of(service))
            except api_errors.StatusError as error:  # A Service that remains is listed again.
                if not api_errors.is_not_found(error):
                    last_error = f" ({error.message})"
        timed_out = errors.VerifyError(
            f"the load balancers of {names} still exist after {wait.elapsed:.0f} s{last_error}",
            hint="see kubectl describe service, and kubeforge logs -u cloud-controller-manager",
        )
        await wait.sleep(f"deleting the load balancers of {names}", state=len(services), error=timed_out)


async def list_load_balancer_services(api: rest.Client) -> list[Object]:
    """Return the Services of type LoadBalancer, and those whose former load balancer still exists."""
    return [
        service
        for service in (await api.list(SERVICES)).items
        if service["spec"].get("type") == "LoadBalancer"
        or FINALIZER in service["metadata"].get("finalizers", ())
    ]
