"""`kubeforge init --from`: converts another installer's configuration to an inventory."""

import shlex
from pathlib import Path

from kubeforge import errors
from kubeforge.cli import common, schema
from kubeforge.config import decode
from kubeforge.inventory import conversion, example_addresses, load, model


def refuse_to_overwrite(target: Path, *, force: bool) -> None:
    """Protect an existing file unless `force` is set.

    Raises: errors.ConfigError.
    """
    if target.exists() and not force:
        raise errors.ConfigError([f"{target} already exists"], hint="choose another name, or use --force")


def save(target: Path, content: str) -> None:
    """Write the inventory file.

    Raises: errors.ConfigError when the file cannot be written.
    """
    try:
        target.write_text(content, encoding="utf-8")
    except OSError as error:
        raise errors.ConfigError([f"{target} cannot be written: {error.strerror}"]) from error


def save_with_schema(target: Path, content: str) -> None:
    """Write the inventory file, and next to it the JSON schema that its first line refers to.

    Raises: errors.ConfigError when the inventory cannot be written.
    """
    if target.parent in (Path("/dev"), Path("/dev/fd")):  # such as /dev/stdout
        save(target, content)
        return
    save(target, schema.MODELINE + content)
    try:
        save(target.with_name(schema.FILE_NAME), schema.schema_json())
    except errors.ConfigError as error:
        common.print_warnings([f"{error.message}; editors will not check the inventory"])


def plan_command(target: Path) -> str:
    """Return the command that previews the new inventory."""
    return f"kubeforge plan -i {shlex.quote(str(target))}"


def write(
    kind: str, sources: model.Sources, target: Path, *, force: bool, corefile: Path | None = None
) -> None:
    """Convert the file of `sources`, and report unsupported settings and the remaining manual steps.

    Raises: errors.ConfigError if the source cannot be read or the target cannot be written.
    """
    if kind not in conversion.KINDS:
        raise errors.ConfigError([f"--from {kind}: {decode.did_you_mean(kind, conversion.KINDS)}"])
    if not sources.paths:
        raise errors.ConfigError(
            [f"--from {kind} needs the file to convert"], hint=f"run: kubeforge init --from {kind} FILE"
        )
    refuse_to_overwrite(target, force=force)
    source = Path(sources.paths[0])
    result = conversion.import_installer_file(kind, sources)
    if corefile is not None:
        conversion.add_corefile(corefile, result)
    save_with_schema(target, result.to_yaml(f"{source.name} of {kind}"))
    common.console.print(f"Wrote {target} from {source}.", soft_wrap=True, markup=False)
    _print_section("Not imported:", result.unsupported_lines())
    _print_section("To check:", result.notes)
    try:
        example_addresses.reject_example_addresses(load.load(target))
    except errors.ConfigError as error:
        _print_section("Still to do:", list(error.problems))
    common.console.print(f"\nThen run: {plan_command(target)}", soft_wrap=True, markup=False)


def _print_section(title: str, lines: list[str]) -> None:
    if lines:
        common.console.print(
            "\n".join(["", title, *(f"  {line}" for line in lines)]), soft_wrap=True, markup=False
        )
