//! Formats a layout for display. The caller escapes control characters.

use bytesize::ByteSize;
use lally_domain::layout::NodeUse;
use lally_domain::{NodeId, PARTITIONS};
use lally_http::{LayoutMove, LayoutResponse};
use lally_ports::CrossSlot;

use crate::requests::table;

/// Formats the nodes, the moves, and any warnings.
pub(crate) fn layout(response: &LayoutResponse) -> String {
    let LayoutResponse { version, copies, partitions_short: short, partitions_down: down, .. } =
        response;
    if !copies.is_number() {
        return format!("copies: all; every node holds every key\n{}", nodes(response));
    }
    let title = format!(
        "layout {version}: {copies} copies of {PARTITIONS} partitions, in {} shards\n",
        response.shards.len()
    );
    let warnings = [
        (
            *down > 0,
            format!("{down} partitions have no owner that is up; requests for their keys fail"),
        ),
        (*short > 0, format!("{short} partitions have fewer than {copies} owners that are up")),
        (
            response.leader.is_none(),
            "the voters have no leader, so the layout cannot change".to_owned(),
        ),
        (response.paused, "moves are paused; `lally layout apply` resumes them".to_owned()),
    ];
    let warnings = warnings.into_iter().filter(|it| it.0).map(|it| format!("warning: {}\n", it.1));
    [title, nodes(response), progress(response)].into_iter().chain(warnings).collect()
}

/// The result of a dry run.
pub(crate) fn plan(response: &LayoutResponse) -> String {
    let price = response.cross_slot.as_deref().map(cross_slot).unwrap_or_default();
    format!(
        "{}{} of {PARTITIONS} partitions would move.\n{price}",
        nodes(response),
        response.to_move
    )
}

/// Formats how many partitions are left to move, and what each move waits for.
pub(crate) fn progress(response: &LayoutResponse) -> String {
    if response.settled {
        return "settled: nothing is left to move\n".to_owned();
    }
    let name = |id: &NodeId| {
        let node = response.nodes.iter().find(|it| it.id == *id);
        node.and_then(|it| it.http_addr.clone()).unwrap_or_else(|| id.to_string())
    };
    let moves = response.moves.iter().map(|LayoutMove { partitions, to, waits_for, .. }| {
        let to = to.iter().map(name).collect::<Vec<_>>().join(", ");
        format!("  moving {partitions} to {to}: {waits_for}\n")
    });
    let reason = response.waits_for.iter().map(|it| format!("  waiting: {it}\n"));
    std::iter::once(format!("{} partitions left to move\n", response.to_move))
        .chain(moves)
        .chain(reason)
        .collect()
}

fn nodes(response: &LayoutResponse) -> String {
    let titles =
        ["ID", "HTTP", "ZONE", "STATE", "UP", "ROLE", "PARTITIONS", "PLANNED", "KEYS", "MEMORY"];
    let mut rows = vec![titles.map(str::to_owned)];
    for node in &response.nodes {
        let state = match node.state {
            NodeUse::Active => "active",
            NodeUse::Removed => "removed",
            NodeUse::Replaced => "replaced",
            NodeUse::Lost => "lost",
        };
        let role = if response.leader == Some(node.id) {
            Some("leader")
        } else {
            node.voter.then_some("voter")
        };
        let limit = node.max_memory.map(|it| format!(" of {}", ByteSize(it))).unwrap_or_default();
        let row = [
            Some(node.id.to_string()),
            node.http_addr.clone(),
            Some(node.zone.clone()).filter(|it| !it.is_empty()),
            Some(state.to_owned()),
            Some(if node.up { "yes" } else { "no" }.to_owned()),
            role.map(str::to_owned),
            Some(node.partitions.to_string()),
            Some(node.planned.to_string()),
            node.keys.map(|it| it.to_string()),
            node.live_bytes.map(|it| format!("{}{limit}", ByteSize(it))),
        ];
        rows.push(row.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
    }
    table(&rows)
}

fn cross_slot(commands: &[CrossSlot]) -> String {
    let rule = "\nFrom then on, the keys of a Redis command must be in one slot. There is no way back to `copies: all`.";
    if commands.is_empty() {
        return format!(
            "{rule}\nSince they started, the nodes have seen no command that would get CROSSSLOT.\n"
        );
    }
    let mut rows = vec![["COMMAND", "CALLS", "EXAMPLE KEYS"].map(str::to_owned)];
    for CrossSlot { command, count, keys } in commands {
        rows.push([command.to_uppercase(), count.to_string(), keys.join(" ")]);
    }
    format!(
        "{rule}\nThese commands of your clients would get CROSSSLOT:\n\n{}\n\
         Give their keys a common {{tag}} first: see docs/scaling.md.\n",
        table(&rows)
    )
}
