"""Runs a command line; every error becomes one line, a hint and an exit code of `kubeforge.errors`."""

from __future__ import annotations

import errno
import sys
import time
import traceback
from pathlib import Path

import typer

from kubeforge import errors
from kubeforge.cli import output
from kubeforge.stages.bundle import cache

try:
    from typer import TyperException as Refusal
except ImportError:  # older Typer releases, which a project under test may require
    from click import ClickException as Refusal  # type: ignore[assignment, import-not-found, no-redef, unused-ignore]

INTERRUPTED = 130

# Tables are not truncated in a pipe or file.
console = output.Console(width=None if sys.stdout.isatty() else 240)
stderr = output.Console(stderr=True)


def run(app: typer.Typer, arguments: list[str]) -> int:
    """Run the application and return its exit code. No exception escapes."""
    try:
        code = app(args=arguments, prog_name="kubeforge", standalone_mode=False)
        if code == INTERRUPTED:  # Typer turns Ctrl-C into this code by itself
            return _report_interrupt()
        return code if isinstance(code, int) else 0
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
    except (KeyboardInterrupt, typer.Abort):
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
        path = _write_traceback()
        stderr.print(f"error: {type(error).__name__}: {error}", markup=False, soft_wrap=True)
        stderr.print(
            f"hint: this is a bug in KubeForge; please report it and attach {path}",
            markup=False,
            soft_wrap=True,
        )
        return 1


def _report_interrupt() -> int:
    stderr.print("interrupted; run the same command again to resume")
    return INTERRUPTED


def _print_error(error: errors.KubeforgeError) -> None:
    for line in error.message.splitlines():
        stderr.print(f"error: {line}", markup=False, soft_wrap=True, style="red")
    if error.hint:
        stderr.print(f"hint: {error.hint}", markup=False, soft_wrap=True)


def _write_traceback() -> Path:
    directory = cache.default_root() / "crashes"
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{time.strftime('%Y%m%d-%H%M%S')}.log"
    path.write_text(f"kubeforge {' '.join(sys.argv[1:])}\n\n{traceback.format_exc()}")
    path.chmod(0o600)
    return path
