"""Checks that elements which pass a queue leave no memory behind while a node is down."""

from churn import BEFORE, DOWN, FULL_RESYNC, Client, Queue, find_node, info, list_errors, wait_for_equal_digests
from harness import MAJORITY, start_nodes

NEEDS, PAGE = [], "under-load.md"
OPTIONS = {"elements": (1_000_000, 300_000, "that pass the queue")}


def queue_with_node_down(stack, report, options):
    """A queue while a node is down"""
    nodes = start_nodes(stack, options, 3, [*MAJORITY, "--min-absence", "24h"])
    client, queue, victim = Client(nodes), Queue(), find_node(nodes, is_primary=False)
    for _ in range(10):
        queue.step(client, BEFORE, 1_000)
    victim.kill()
    client.up = [node for node in nodes if node is not victim]
    measure = lambda: [(info(node, "used_memory"), node.resident_bytes()) for node in client.up]
    samples, popped = [measure()], queue.popped
    for number in range(options.elements // 500):
        queue.step(client, DOWN, 1_000)
        if number % 20 == 0:
            samples.append(measure())
    samples.append(measure())
    report.text(f"Three nodes with majority quorums. {queue.popped - popped:,} elements passed a queue with a backlog of "
                f"{Queue.BACKLOG:,}. Errors: {list_errors(client)}.")
    report.table("check", "seen", "holds")
    report.check(not client.errors, "no write fails", f"{client.errors.total():,}")
    for node, its_samples in zip(client.up, zip(*samples)):
        used, resident = (max(column) - column[0] for column in zip(*its_samples))
        report.check(used < 1_000_000, f"`used_memory` of node {nodes.index(node) + 1} grows by less than 1 MB",
                     f"{used:,} bytes; resident memory grows by {resident / 1e6:.1f} MB")
    warnings = sum(node.output().count(FULL_RESYNC) for node in nodes)
    report.check(not warnings, "the node needs no full resync", f"{warnings} warnings")
    victim.start()
    are_equal, when = wait_for_equal_digests(nodes)
    report.check(are_equal, "the node returns, and the digests become equal", when)
    queue.check(report, nodes)


PARTS = [queue_with_node_down]
