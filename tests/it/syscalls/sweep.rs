//! Injects each fault into each target call, and reports the results.
//!
//! `make verify PARTS=syscalls` makes a fixed sample of the runs, with `SIZE=full` all of them, and writes what came of
//! them below `docs/results`. `LALLY_SYSCALLS_ONLY` picks those whose line contains a text.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use super::calls::Call;
use super::plan::{Plan, plan};
use super::scenes::{CHANGING, Injury, Run, Scene, Template, run};
use super::verdict::{Class, hit, judge};
use crate::results::{self, from_env, say};

/// The number of fault-free runs of each script.
const WHOLE_RUNS: usize = 4;

/// The number of runs in a sample.
const SAMPLE: usize = 36;
/// Runs at a time: a run mostly waits.
const AT_A_TIME: usize = 2;
/// How many tries a target gets. It can be missed, because the thread that makes a call varies between runs.
const TRIES: usize = 4;

/// A system call to inject faults into.
#[derive(Clone)]
struct Target {
    scene: Scene,
    call: Call,
    plan: Option<Plan>,
}

/// One fault to inject into one call.
struct Job<'a> {
    target: &'a Target,
    injury: Injury,
}

impl Job<'_> {
    fn line(&self) -> String {
        let Target { scene, call, plan } = self.target;
        let how = plan.as_ref().map_or_else(String::new, |plan| {
            format!(" -P {} when={}", plan.paths.join(" -P "), plan.when)
        });
        format!("{}: {} {}{how}", scene.name(), call.shown(), self.injury.name())
    }
}

/// The combined results of all jobs.
#[derive(Default)]
struct Results {
    classes: BTreeMap<(String, Injury), BTreeMap<Class, usize>>,
    broken: Vec<String>,
    /// The jobs that missed their target call on every try.
    astray: Vec<String>,
}

#[test]
#[ignore = "a campaign that needs strace; run by make verify PARTS=syscalls"]
fn syscall_faults_lose_no_data_and_are_reported() {
    let began = Instant::now();
    let is_full = std::env::var_os("LALLY_SYSCALLS").is_some();
    let only: String = from_env("LALLY_SYSCALLS_ONLY").unwrap_or_default();
    let template = Template::build();
    let targets: Vec<Target> = in_parallel(&Scene::ALL, |scene| targets(*scene, &template))
        .into_iter()
        .flatten()
        .collect();
    let mut jobs: Vec<_> = targets.iter().flat_map(jobs_of).collect();
    jobs.retain(|job| job.line().contains(&only));
    if !is_full && jobs.len() > SAMPLE {
        // Every way to be killed, and what the log itself must notice. Evenly over the calls, and so
        // over the scenes and injuries.
        jobs.retain(|job| job.injury == Injury::Kill || job.target.call.forces_or_writes_log());
        let all = jobs.len();
        jobs.sort_by_key(|job| (job.injury, job.target.call.name.clone()));
        let mut place = 0;
        jobs.retain(|_| {
            place += 1;
            (place * SAMPLE) % all < SAMPLE
        });
    }
    let done = AtomicUsize::new(0);
    let results = Mutex::new(Results::default());
    in_parallel(&jobs, |job| {
        do_job(job, &template, &results);
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if is_full && done.is_multiple_of(100) {
            say(&format!("{done} of {} runs, {} s", jobs.len(), began.elapsed().as_secs()));
        }
    });
    let results = results.into_inner().unwrap();
    let unreached: Vec<_> = targets
        .iter()
        .filter(|target| target.plan.is_none())
        .map(|target| format!("{}: {}", target.scene.name(), target.call.shown()))
        .collect();
    let report = report(&targets, &results, &unreached, jobs.len());
    if is_full {
        say(&report);
    }
    results::keep("LALLY_SYSCALLS_RESULT", || report);
    assert!(results.broken.is_empty(), "{}", results.broken.join("\n"));
    // What was aimed at was hit, but for a few that another thread happened to make; of a small sample, by
    // chance, for more of them. Whatever was hit instead was judged, too.
    let tolerated = if is_full { jobs.len() / 20 } else { jobs.len() / 2 };
    assert!(results.astray.len() <= tolerated, "{}", results.astray.join("\n"));
    assert!(jobs.len() >= SAMPLE || !only.is_empty(), "{} runs", jobs.len());
}

/// The calls of a fault-free run. A call gets a plan only if another run has the same plan, because threads and
/// write batching vary between runs. Of several runs, the one with the most such calls is used.
fn targets(scene: Scene, template: &Template) -> Vec<Target> {
    let runs: Vec<_> = (0..WHOLE_RUNS).map(|_| whole_run(scene, template)).collect();
    let plans = |calls: &Vec<Call>| (0..calls.len()).map(|at| plan(calls, at)).collect::<Vec<_>>();
    let plans: Vec<_> = runs.iter().map(plans).collect();
    let shared = |run: usize| {
        let others = || plans.iter().enumerate().filter(move |(other, _)| *other != run);
        let is_shared =
            |plan: &Plan| others().any(|(_, plans)| plans.iter().flatten().any(|p| p == plan));
        plans[run].iter().map(|plan| plan.clone().filter(is_shared)).collect::<Vec<_>>()
    };
    let aimed_at = |run: &usize| shared(*run).iter().flatten().count();
    let best = (0..WHOLE_RUNS).max_by_key(aimed_at).unwrap();
    let calls = runs[best].iter().cloned().zip(shared(best));
    calls.map(|(call, plan)| Target { scene, call, plan }).collect()
}

fn whole_run(scene: Scene, template: &Template) -> Vec<Call> {
    let whole = run(scene, template, None);
    let verdict = judge(&whole, None, None);
    assert_eq!(verdict, Ok(Class::Missed), "{}: {:?}", scene.name(), whole.end);
    assert!(whole.told.done > 1 && whole.listened);
    whole.calls
}

fn jobs_of(target: &Target) -> Vec<Job<'_>> {
    let changes = CHANGING.split(',').any(|name| name.trim() == target.call.name);
    // A read-only call can fail, but needs no disk space, and a kill there equals a kill at another call.
    let injuries = if changes { &Injury::ALL[..] } else { &[Injury::Eio] };
    let is_planned = target.plan.is_some();
    injuries.iter().filter(|_| is_planned).map(|&injury| Job { target, injury }).collect()
}

fn do_job(job: &Job<'_>, template: &Template, results: &Mutex<Results>) {
    let Target { scene, call, plan } = job.target;
    let plan = plan.as_ref().unwrap();
    for _ in 0..TRIES {
        // What does not end in time panics.
        let run =
            catch_unwind(AssertUnwindSafe(|| run(*scene, template, Some((plan, job.injury)))));
        let Ok(run) = run else {
            let broken = format!("{}: panicked, see above", job.line());
            return results.lock().unwrap().broken.push(broken);
        };
        let hit = hit(&run, plan, job.injury);
        let verdict = judge(&run, hit, Some(job.injury));
        let mut results = results.lock().unwrap();
        let class = match verdict {
            Ok(class) => class,
            Err(why) => {
                let broken = format!("{}:\n  {why}\n{}", job.line(), excerpt(&run));
                say(&broken);
                return results.broken.push(broken);
            }
        };
        // Whatever was hit, it was an injury, and it was judged; but it is counted where it belongs.
        if hit.is_some_and(|hit| hit.paths == call.paths) {
            let classes = results.classes.entry((call.name.clone(), job.injury)).or_default();
            *classes.entry(class).or_default() += 1;
            return;
        }
    }
    results.lock().unwrap().astray.push(job.line());
}

/// The node's exit code, the client's results, and the last lines of stderr.
fn excerpt(run: &Run) -> String {
    let lines: Vec<_> = run.end.stderr.lines().collect();
    let last = lines[lines.len().saturating_sub(8)..].join("\n  | ");
    format!("  exit code {:?}, {:?}\n  | {last}", run.end.code, run.told)
}

/// Applies `work` to each item, `AT_A_TIME` in parallel, and returns the results in order.
fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results: Mutex<Vec<(usize, R)>> = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..AT_A_TIME {
            scope.spawn(|| {
                loop {
                    let place = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(place) else { return };
                    let result = work(item);
                    results.lock().unwrap().push((place, result));
                }
            });
        }
    });
    let mut results = results.into_inner().unwrap();
    results.sort_by_key(|(place, _)| *place);
    results.into_iter().map(|(_, result)| result).collect()
}

/// The result, in Markdown.
fn report(targets: &[Target], results: &Results, unreached: &[String], jobs: usize) -> String {
    let Results { broken, astray, .. } = results;
    let mut out = format!(
        "# Every system call, {}\n\nRevision {}, {}, {} cores, {}. {} calls of {} traced \
         scripts; {jobs} runs with one injury each: {} broke a promise, {} hit another call than \
         was aimed at, {} calls could not be singled out. What is done and what may come of \
         it: [docs/testing.md](../testing.md#every-system-call).\n\n",
        results::date(),
        results::revision(),
        results::build(),
        results::cores(),
        tracer(),
        targets.len(),
        Scene::ALL.len(),
        broken.len(),
        astray.len(),
        unreached.len(),
    );
    out.push_str("| call | k |");
    for injury in Injury::ALL {
        write!(out, " {} |", injury.name()).unwrap();
    }
    out.push_str("\n|---|---|---|---|---|---|\n");
    let names: BTreeSet<_> = targets.iter().map(|target| &target.call.name).collect();
    for name in names {
        let count = targets.iter().filter(|target| target.call.name == *name).count();
        write!(out, "| `{name}` | {count} |").unwrap();
        for injury in Injury::ALL {
            let classes = results.classes.get(&(name.clone(), injury));
            let shown = classes.into_iter().flatten().map(|(c, n)| format!("{n} {}", c.name()));
            write!(out, " {} |", shown.collect::<Vec<_>>().join(", ")).unwrap();
        }
        out.push('\n');
    }
    out.push_str("\n| script | calls |\n|---|---|\n");
    for scene in Scene::ALL {
        let count = targets.iter().filter(|target| target.scene == scene).count();
        writeln!(out, "| {} | {count} |", scene.name()).unwrap();
    }
    for (title, lines) in [
        ("Broken", broken.as_slice()),
        ("Another call was hit", astray),
        ("Not singled out", unreached),
    ] {
        if !lines.is_empty() {
            write!(out, "\n## {title}\n\n```text\n{}\n```\n", lines.join("\n")).unwrap();
        }
    }
    out
}

fn tracer() -> String {
    let version = Command::new("strace").arg("-V").output().unwrap().stdout;
    let version = String::from_utf8_lossy(&version).lines().next().unwrap_or_default().to_owned();
    version.replace(" -- version", "")
}
