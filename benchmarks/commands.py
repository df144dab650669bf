"""Times the commands of `kubeforge` and the dashboard's pages on a large cluster, and on a tenth of it.

    python benchmarks/commands.py                                  # every row, at the scales 0.1 and 1
    python benchmarks/commands.py status plan 'up*' --source d0d2644a    # also 0.7.0, with the ratios
    python benchmarks/commands.py status --scales 0.1 --requests   # what it asks the API

At scale 1 the cluster has 10,000 pods, 500 PVCs, 200 CRDs, 50 MB of Secrets, 30 add-ons and 50 machines. The
API server, the controllers and Helm are real, and the machines are those of tests/interruptions. It needs
root, and runs in a private network namespace. benchmarks/README.md explains the figures.
"""

import argparse
import collections
import contextlib
import fnmatch
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import measure

sys.path.insert(1, str(measure.ROOT / "playbooks/collections"))

from command_timing import objects, sites, table
from installers import checkouts

from tests.e2e.released import unpack_release
from tests.interruptions.sites import Site

type Figures = dict[str, float]
_NAMES = re.compile(
    r"(?<=namespaces/)[^/ ]+|(?<=s/)(?!v1)(?!.*/v1)[^/ ]+(?=$| |/eviction)"  # in the path
    r"|(?<=continue=)[^& ]+|\(.*\)|(?<=[-w])\d+"
)
_REQUEST_LINES = 15


def select_rows(patterns: list[str]) -> list[str]:
    """Return the rows that match and those that they need, in the order of the table."""
    selected = {name for pattern in patterns for name in fnmatch.filter(table.ROWS, pattern)}
    selected |= {needed for name in selected for needed in table.ROWS[name].needs}
    return [name for name in table.ROWS if name in selected]


def print_requests(requests: list[tuple[str, int]]) -> None:
    sizes = collections.defaultdict(list)
    for request, size in requests:
        sizes[_NAMES.sub("*", request)].append(size)
    for request, found in sorted(sizes.items(), key=lambda item: -sum(item[1]))[:_REQUEST_LINES]:
        print(f"    {len(found):5} {sum(found) / 1024:9.0f} KiB  {request}")


def run_row(
    checkout: sites.Checkout, site: Site, name: str, options: argparse.Namespace
) -> Iterator[tuple[str, Figures | str]]:
    """Yield the figures of a row and of its pages, or why there are none."""
    row = table.ROWS[name]
    row.preparation(site)
    try:
        code = site.run(f"{row.command} {row.arguments}").code
    except AssertionError:
        code = None
    if code not in row.exit_codes:
        output = site.output().rpartition("\n$ ")[2]
        print(output[-2000:], file=sys.stderr)
        yield name, "crashed" if code is None else f"exit code {code}"
        return
    start_up = checkout.start_up(name, checkout.laps[0]["modules"])
    for lap in checkout.laps:
        start_up_seconds = 0 if lap["page"] else start_up[0]
        yield (
            f"{name} {lap['page']}".strip(),
            {
                "cpu_s": lap["cpu"] + start_up_seconds,
                "start_up_s": start_up_seconds,
                "peak_mib": round(lap["memory"] + start_up[1]),
                "requests": len(lap["requests"]),
                "received_mib": round(sum(size for _, size in lap["requests"]) / 2**20, 2),
                "playbooks": lap["playbooks"],
            },
        )
        if options.requests:
            print_requests(lap["requests"])


def open_checkout(source: str, directory: Path) -> sites.Checkout:
    """`source` is a directory or a commit."""
    path = Path(source).resolve()
    if not path.is_dir() and not (path := directory / "sources" / source).exists():
        path.mkdir(parents=True)
        unpack_release(source, path)
    name = checkouts.OURS if path == measure.ROOT else path.name
    return sites.Checkout(name, path, directory / name)


def ratios(figures: Figures, base: Figures) -> Figures:
    names = ("cpu_s", "peak_mib", "requests", "received_mib")
    return {name.partition("_")[0]: round(figures[name] / base[name], 2) for name in names if base[name]}


def main() -> int:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("rows", nargs="*", default=["*"], help="patterns of rows; default: all")
    parser.add_argument("--list", action="store_true", help="list the rows, and the commands without one")
    parser.add_argument("--scales", type=float, nargs="+", default=[0.1, 1.0], help="default: 0.1 1")
    parser.add_argument("--shape", choices=objects.SHAPES, default=objects.SHAPES[0])
    parser.add_argument("--source", help="also measure this checkout or commit")
    parser.add_argument("--only-source", action="store_true", help="do not measure this checkout")
    parser.add_argument("--requests", action="store_true", help="print each row's largest API requests")
    parser.add_argument(
        "--data",
        type=Path,
        default=Path(tempfile.gettempdir(), "kubeforge-commands"),
        help="the directory that keeps the clusters between runs; default: %(default)s",
    )
    options = parser.parse_args()
    if options.list or options.rows == ["*"]:
        for name, row in table.ROWS.items() if options.list else ():
            print(f"{name:<27} kubeforge {row.command} {row.arguments}")
        for command, reason in table.NOT_TIMED.items():
            print(f"{command:<27} not timed: {reason}")
    if options.list:
        return 0
    if not (names := select_rows(options.rows)):
        parser.error("no row matches; see --list")
    if os.geteuid():
        parser.error("it needs root for the machines' chroots")
    os.unshare(os.CLONE_NEWNET)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    report, has_failed = measure.Report(options.out), False
    results: dict[tuple[str, str, float], Figures] = {}
    for source in filter(None, (not options.only_source and str(measure.ROOT), options.source)):
        with contextlib.closing(open_checkout(source, options.data.resolve())) as checkout:
            for scale in options.scales:
                with sites.running(checkout, objects.Size(scale, options.shape)) as site:
                    for row, figures in (
                        it for name in names for it in run_row(checkout, site, name, options)
                    ):
                        if isinstance(figures, str):
                            report.add(row, code=checkout.name, scale=scale, not_timed=figures)
                            has_failed |= checkout.name == checkouts.OURS
                        else:
                            report.add(row, code=checkout.name, scale=scale, **figures)
                            results[row, checkout.name, scale] = figures
    smallest = min(options.scales)
    for (row, code, scale), figures in results.items():
        if scale != smallest and (small := results.get((row, code, smallest))):
            report.add(row, code=code, growth=f"x{scale / smallest:g}", **ratios(figures, small))
    for (row, code, scale), figures in results.items():
        if code != checkouts.OURS and (ours := results.get((row, checkouts.OURS, scale))):
            report.add(row, ratio_to=code, scale=scale, **ratios(ours, figures))
    report.write()
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
