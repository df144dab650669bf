"""Entry point: ``python -m control_plane.services.notifier``, which performs one run as root."""

import argparse
import asyncio
import contextlib
import datetime
import sys
from pathlib import Path

import msgspec

from control_plane.api import errors
from control_plane.api.resources import CONFIG_MAPS
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.rest import Client, Unavailable
from control_plane.component_base import logs
from control_plane.lib.datastore_files import record
from control_plane.services.notifier import run, webhook


async def _run(path: Path, *, forgets: bool) -> None:
    config = msgspec.json.decode(await asyncio.to_thread(path.read_bytes), type=run.Configuration)
    async with Client(load_kubeconfig(config.kubeconfig), "kubeforge-notifier") as client:
        if forgets:
            await client.delete(CONFIG_MAPS, run.CONFIG_MAP, record.NAMESPACE)
        else:
            await run.run(client, config, datetime.datetime.now(datetime.UTC))


def main() -> None:
    parser = argparse.ArgumentParser(prog="kubeforge-notifier", description="send failures to a webhook")
    parser.add_argument("--config", type=Path, default=Path("/etc/kubernetes/notifier.json"))
    parser.add_argument("--forget", action="store_true", help="delete the record of reported failures")
    arguments = parser.parse_args()
    logs.configure(2)
    if arguments.forget:
        # An interrupted removal has already deleted the configuration.
        with contextlib.suppress(OSError, ConfigError, Unavailable, errors.StatusError):
            asyncio.run(_run(arguments.config, forgets=True))
        return
    try:
        asyncio.run(_run(arguments.config, forgets=False))
    except webhook.DeliveryError as error:
        sys.exit(f"Error: the webhook has not accepted the message, so the next run sends it again: {error}")
    except (OSError, ConfigError, msgspec.DecodeError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
