"""Commands that read what the nodes have written: `logs` shows their text logs, `verify` checks their replicated logs."""

import json
import sys
from pathlib import Path
from typing import Any

import click
import trio

from consensus.hashing import has_commands
from node.admin.errors import FAILED
from node.io.terminal import echo
from node.state.blocks import SIGNED_COMMANDS, decode_block
from node.wording import counted
from sim.cli.cluster.options import common, hint, say, wants_json, warn
from sim.local import operate
lazy from sim.check.audit.audit import AuditReport, NodeLog


@click.command()
@click.argument("node", required=False, help="The name of a node, such as n1.  [default: all nodes]")
@click.option("-f", "--follow", is_flag=True, help="Keep showing new lines until Ctrl-C.")
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(0),
    default=20,
    show_default=True,
    help="How many lines to show, from the end of each log.",
)
@common
def logs(node: str | None, follow: bool, lines: int, folder: Path) -> None:
    """Show the log of a node, or of all. With --json, one object per line."""
    lines = min(lines, sys.maxsize - 1)  # no log is longer, and a deque cannot be
    as_json = wants_json()

    def show(name: str, line: str) -> None:
        if not as_json:
            echo(f"{name} {line}")
            return
        try:
            value = json.loads(line)
        except ValueError:
            value = line
        echo(json.dumps({"node": name, "line": value}))

    if follow:
        trio.run(operate.follow, folder, node, lines, show)
    else:
        for name, line in operate.last_lines(folder, node, lines):
            show(name, line)


@click.command()
@click.argument(
    "proof",
    required=False,
    type=click.Path(path_type=Path),
    metavar="[PROOF]",
    help="A finality proof of a BFT cluster, to check instead of the disks.",
)
@click.option(
    "--live", is_flag=True, help="Check while the cluster is running. This reads the nodes' current journals into memory."
)
@common
def verify(proof: Path | None, live: bool, folder: Path) -> dict[str, Any] | None:
    """Check that the logs on the nodes' disks agree, and that no entry is damaged or missing. If the nodes have deleted
    old entries, it says from which entry on it has checked. If the check fails, the exit code is 1.

    With PROOF, check instead that one log entry of a BFT cluster is final, which means that it can never change. PROOF is a
    file with a node's answer to /v1/proof?index=N. This check works offline, with the public keys in the cluster's folder."""
    if proof is not None:
        return _verify_proof(folder, proof)
    report = operate.verify(folder.absolute(), live)
    if wants_json():
        echo(json.dumps(report.as_json()))
    else:
        _show_report(report)
    if not report.passed:
        sys.exit(FAILED)
    return None


def _show_report(report: AuditReport) -> None:
    for name, log in report.nodes.items():
        say(f"{name}: {_extent_in_words(log, report)}, {counted(log.segments, 'segment')}")
        for damage in log.damage:
            hint(f"  {damage.kind}: {damage.segment}: {damage.detail}")
        for error in log.errors:
            hint(f"  error: {error}")
    for fork in report.forks:
        say(f"FORK at index {fork.index} between {fork.nodes[0]} and {fork.nodes[1]}")
    for first, last in report.missing:
        say(f"MISSING: entries {first} to {last} are in no node's log")
    corrupt = any(damage.kind == "corrupt" for log in report.nodes.values() for damage in log.damage)
    no_logs = not (report.compared or corrupt or report.missing)
    verdict = "agreed" if report.passed else "NOTHING TO COMPARE" if no_logs else "NOT AGREED"
    say(
        f"{verdict}: {report.compared} hash chain values compared, logs agree up to entry {report.agreed_index}, "
        f"chain {report.chain[:16]}"
    )
    if report.first_index > 1:
        say(f"checked from entry {report.first_index} on, because the nodes no longer have the whole log before it")


def _extent_in_words(log: NodeLog, report: AuditReport) -> str:
    if log.last_index and not log.entries:
        held = f"a snapshot at entry {log.last_index}"
    else:
        held = f"entries {log.first_index} to {log.last_index}"
    if log.last_index < report.first_index - 1:
        return f"{held}, behind the part that was checked"
    return f"{held}, agrees with the others up to {log.agreed_index}"


def _verify_proof(folder: Path, proof: Path) -> dict[str, Any]:
    shown = operate.verify_proof(folder, proof)
    asked = [
        {"session": group[1], "low": group[2], "seqs": group[3], "commands": [c.hex() for c in group[4]], "key": group[5].hex()}
        for group in (decode_block(shown.payload) if has_commands(shown.kind) else [])
        if group[0] == SIGNED_COMMANDS
    ]  # fmt: skip
    say(
        f"FINAL: entry {shown.index}, in the block of round {shown.round}, by the commit of round {shown.committed_round}; "
        f"the last certificate is signed by {', '.join(shown.signers)}"
    )
    if shown.ended_at is not None:
        warn([
            f"the committee of epoch {shown.epoch}, which has signed this proof, has ended at entry {shown.ended_at}. Its "
            "members may have turned Byzantine since, so rely on the proof only if you obtained it before that change"
        ])  # fmt: skip
    for bundle in asked:
        say(f"  {len(bundle['seqs'])} commands of session {bundle['session']}, key {bundle['key'][:16]}...")
    return {
        "final": True, "index": shown.index, "round": shown.round, "block": shown.block.hex(),
        "committed_round": shown.committed_round, "signers": list(shown.signers), "kind": shown.kind, "bundles": asked,
        "epoch": shown.epoch, "ended_at": shown.ended_at,
    }  # fmt: skip
