"""A result file with tables and checks. A failed check makes the script exit with an error."""

import datetime
import os
import pathlib
import subprocess
import sys

import cluster
import speed


class Report:
    def __init__(self):
        self.lines, self.has_failed = [], False

    def text(self, text):
        print(text, flush=True)
        self.lines += ["", text]

    def table(self, *head):
        self.lines += ["", cluster.row(*head), "|---" * len(head) + "|"]

    def row(self, *cells):
        self.lines.append(cluster.row(*cells))

    def check(self, holds, *cells):
        """Adds a row whose last cell says whether the check holds."""
        self.has_failed |= not holds
        self.row(*cells, "yes" if holds else "**no**")


def add_options(parser):
    parser.add_argument("--lally", type=lambda path: pathlib.Path(path).resolve(), default=speed.ROOT / "target/dist/lally")
    parser.add_argument("--out", type=pathlib.Path)


def run_part(part, arguments):
    """A part that cannot go on fails, and keeps what it has measured."""
    report = Report()
    try:
        part(report, arguments)
    except (OSError, SystemExit, subprocess.CalledProcessError) as error:
        report.has_failed = True
        report.text(f"**Stopped early:** {error}")
    return report


def finish(title, reports, arguments):
    when = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%d %H:%M UTC")
    lines = [f"# {title}, {when}", "",
             f"Revision {speed.revision()}, {arguments.lally.parent.name} build. {os.cpu_count()} cores, with the load generator on them. "
             f"`benches/{pathlib.Path(sys.argv[0]).name}` has the method."]
    if arguments.out:
        arguments.out.write_text("\n".join(lines + [line for report in reports for line in report.lines]) + "\n")
    if any(report.has_failed for report in reports):
        sys.exit("a check has failed")
