//! The command: fill, warm up, measure, report.

use std::io::Write;
use std::path::Path;

use lally_config::ConfigInputs;
use lally_daemon::RunError;

use crate::command_error::CommandError;

use super::args::BenchArgs;
use super::load::{Goal, Measured, apply};
use super::{plot, report};

/// Runs the benchmark and reports the result. After an interrupt, it reports what was measured so far.
pub(crate) async fn bench(
    mut plan: BenchArgs,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let addrs = if plan.redis.is_empty() { &plan.addrs } else { &plan.redis };
    let nodes = plan.login.remotes(addrs, "addr", inputs)?;
    // The report names the nodes, also if no address was given.
    plan.addrs = nodes.iter().map(|node| node.addr().to_owned()).collect();
    if plan.fill {
        let filled = apply(&plan, &nodes, Goal::Fill).await;
        if filled.tally.responses() < plan.keys {
            return Err(no_results_error("cannot write all keys", &filled));
        }
    }
    if !plan.warmup.is_zero() {
        let warm = apply(&plan, &nodes, Goal::Warmup(plan.warmup)).await;
        if warm.is_interrupted || warm.tally.responses() == 0 {
            return Err(no_results_error("nothing was measured", &warm));
        }
    }
    let measured = apply(&plan, &nodes, Goal::Measure(plan.extent())).await;
    if measured.tally.responses() == 0 {
        return Err(no_results_error("nothing was measured", &measured));
    }
    let json = || format!("{}\n", report::json(&plan, &measured));
    match plan.json.as_deref() {
        Some(path) if path == Path::new("-") => out.write_all(json().as_bytes())?,
        path => {
            out.write_all(report::text(&plan, &measured).as_bytes())?;
            path.map_or(Ok(()), |path| write_file(path, &json()))?;
        }
    }
    if let Some(path) = &plan.plot {
        let svg = plot::svg(&plan, &measured);
        let svg =
            svg.map_err(|error| RunError::Command(format!("cannot draw the chart: {error}")))?;
        write_file(path, &svg)?;
    }
    Ok(())
}

fn no_results_error(what: &str, measured: &Measured) -> CommandError {
    let why = match measured.tally.errors.iter().max_by_key(|(_, times)| **times) {
        Some((error, _)) => error,
        None if measured.is_interrupted => "interrupted",
        None => "no response in that time",
    };
    RunError::Command(format!("{what}: {why}")).into()
}

fn write_file(path: &Path, text: &str) -> Result<(), RunError> {
    let written = std::fs::write(path, text);
    written.map_err(|error| RunError::Command(format!("{}: {error}", path.display())))
}
