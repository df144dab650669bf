"""Runs a command line; every error becomes one line, a hint and an exit code of `kubeforge.errors`."""

import enum
import errno
import os
import shlex
import sys
import time
import traceback
from pathlib import Path

import typer

from kubeforge import errors, vault_values
lazy from kubeforge.cli.output import console as console
lazy from kubeforge.cli.output import stderr as stderr
lazy from kubeforge.software.bundle import cache

try:
    from typer import TyperException as Refusal
except ImportError:  # older Typer releases, which a project under test may require
    from click import ClickException as Refusal  # type: ignore[assignment, import-not-found, no-redef, unused-ignore]

INTERRUPTED = 130


class Answer(enum.IntEnum):
    """Tells a declined prompt from Ctrl-C, which has the same exit code."""

    DECLINED = INTERRUPTED


def run(app: typer.Typer, arguments: list[str]) -> int:
    """Run the application and return its exit code. No exception escapes."""
    try:
        code = app(args=arguments, prog_name="kubeforge", standalone_mode=False)
        if code == INTERRUPTED and code is not Answer.DECLINED:  # Typer turns Ctrl-C into this code
            return _report_interrupt()
        return int(code) if isinstance(code, int) else 0
    except errors.ConvergeError as error:
        _print_error(error)
        if error.output_excerpt:
            stderr.print("\n".join(f"    {line}" for line in error.output_excerpt.splitlines()), markup=False)
        if error.log_path:
            stderr.print(f"log: {error.log_path}", markup=False, soft_wrap=True)
        return error.exit_code
    except errors.KubeforgeError as error:
        _print_error(error)
        return error.exit_code
    except KeyboardInterrupt, typer.Abort:
        return _report_interrupt()
    except typer.Exit as error:
        return error.exit_code
    except Refusal as error:
        stderr.print(f"error: {error.format_message()}", markup=False, soft_wrap=True)
        context = getattr(error, "ctx", None)
        stderr.print(f"hint: {context.command_path if context else 'kubeforge'} --help", markup=False)
        return errors.UsageError.exit_code
    except BrokenPipeError:
        return 0
    except Exception as error:
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            _print_error(errors.KubeforgeError(str(error), hint="free some disk space on this computer"))
            return 1
        if isinstance(error, OSError) and error.filename and error.errno in (errno.EACCES, errno.EROFS):
            _print_error(access_error(error))
            return errors.StateError.exit_code
        try:
            attachment = str(_write_traceback())
        except OSError:
            attachment = "this output"
            stderr.print("".join(traceback.format_exception(error)), markup=False, soft_wrap=True)
        stderr.print(f"error: {type(error).__name__}: {error}", markup=False, soft_wrap=True)
        stderr.print(
            f"hint: this is a bug in KubeForge; please report it and attach {attachment}",
            markup=False,
            soft_wrap=True,
        )
        return 1


def access_error(error: OSError) -> errors.StateError:
    """Explain a file that this user may not read or write, usually because root created it."""
    path = Path(os.path.abspath(str(error.filename)))
    existing = next(candidate for candidate in (path, *path.parents) if os.path.exists(candidate))
    if error.errno == errno.EROFS:
        hint = "use a writable directory; XDG_CACHE_HOME moves the cache"
    elif existing.stat().st_uid == os.geteuid():
        hint = f"check the permissions of {existing}"
    else:
        hint = f"{existing} belongs to another user; run the command with sudo"
        # Only directories that KubeForge itself creates are safe to hand over.
        ours = (".kubeforge", cache.default_root())
        for directory in (existing, *existing.parents):
            if directory.name in ours or directory in ours:
                hint += f", or take it over with: sudo chown -R $(id -u) {shlex.quote(str(directory))}"
                break
    return errors.StateError(f"cannot use {path}: {error.strerror}", hint=hint)


def _report_interrupt() -> int:
    stderr.print("interrupted; run the same command again to resume")
    return INTERRUPTED


def _print_error(error: errors.KubeforgeError) -> None:
    for line in error.message.splitlines():
        stderr.print(f"error: {line}", markup=False, soft_wrap=True, style="red")
    for line in error.hint.splitlines():
        # Indented lines are there to be copied.
        stderr.print(line if line.startswith(" ") else f"hint: {line}", markup=False, soft_wrap=True)


def _write_traceback() -> Path:
    directory = cache.default_root() / "crashes"
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{time.strftime('%Y%m%d-%H%M%S')}.log"
    path.write_text(vault_values.hide(f"kubeforge {' '.join(sys.argv[1:])}\n\n{traceback.format_exc()}"))
    path.chmod(0o600)
    return path
