//! `BenchArgs`: the arguments of `lally bench`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, value_parser};
use lally_config::parse_duration;
use lally_domain::QuorumSpec;

use crate::remote::{Login, address};

const EXAMPLES: &str = "\
Examples:
  lally bench
      Half reads, half writes, as fast as possible, for ten seconds
  lally bench --rate 5000 --mix get=95,add=5 --distribution zipf --fill --plot load.svg
      A fixed request rate and a skewed distribution of keys

  lally bench --redis localhost:6379
      The same through the Redis protocol

With --rate, latency is measured from the time at which a request was due, even if all connections
were busy then. This corrects for coordinated omission. Without --rate, each connection sends its
next request after it has received a response. The keys are named bench-0, bench-1, and so on, those
of counters bench-counter-0, and so on. They are not removed.

Exit codes: 0 measured; 1 nothing was measured; 2 usage.

See also: docs/bench.md";

/// The options of a benchmark.
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct BenchArgs {
    #[arg(
        long = "addr",
        value_name = "HOST:PORT",
        value_parser = address,
        help = "HTTP address of a node; can be repeated [env: LALLY_ADDR] [default: from the local configuration]"
    )]
    pub(crate) addrs: Vec<String>,
    /// Address of a node for Redis clients, to test that protocol; can be repeated.
    #[arg(long, value_name = "HOST:PORT", value_parser = address, conflicts_with_all = ["addrs", "quorum"])]
    pub(crate) redis: Vec<String>,
    /// Connections, each with one request at a time.
    #[arg(long, value_name = "N", default_value = "64", value_parser = value_parser!(u16).range(1..))]
    pub(crate) connections: u16,
    /// Duration of the test [default: 10s]
    #[arg(long, value_name = "D", value_parser = parse_duration, conflicts_with = "requests")]
    pub(crate) duration: Option<Duration>,
    /// Number of requests, instead of a duration.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub(crate) requests: Option<u64>,
    /// Duration of the warm-up, which is not measured.
    #[arg(long, value_name = "D", default_value = "1s", value_parser = parse_duration)]
    pub(crate) warmup: Duration,
    /// Number of keys.
    #[arg(long, value_name = "N", default_value = "10000", value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) keys: u64,
    /// Distribution of the keys: uniform, zipf or zipf:EXPONENT.
    #[arg(long, value_name = "NAME", default_value = "uniform")]
    pub(crate) distribution: Distribution,
    /// Size of each value, in bytes.
    #[arg(long, value_name = "N", default_value = "100", value_parser = value_parser!(u32).range(0..=1_048_576))]
    pub(crate) value_bytes: u32,
    /// Time to live of the written keys [default: for ever]
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    pub(crate) ttl: Option<Duration>,
    /// Mix of requests.
    #[arg(long, value_name = "PARTS", default_value = "get=50,add=50")]
    pub(crate) mix: Mix,
    /// Quorum of every request: a number, majority or all [default: the node's setting]
    #[arg(long, value_name = "Q")]
    pub(crate) quorum: Option<QuorumSpec>,
    /// Requests per second [default: as many as possible]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// Random seed; the same seed gives the same requests.
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) seed: u64,
    /// Write every key once before the test.
    #[arg(long)]
    pub(crate) fill: bool,
    /// Write the result as JSON; - is standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write a chart of the result, as SVG.
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) login: Login,
}

impl BenchArgs {
    /// How long the benchmark runs.
    pub(crate) fn extent(&self) -> Extent {
        let time = self.duration.unwrap_or(Duration::from_secs(10));
        self.requests.map_or(Extent::Time(time), Extent::Requests)
    }
}

/// How long a benchmark runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// For this duration.
    Time(Duration),
    /// For this many requests.
    Requests(u64),
}

/// How often each key is used.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Distribution {
    /// All keys equally often.
    Uniform,
    /// The k-th key in proportion to `1 / k^exponent`.
    Zipf(f64),
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Zipf(exponent) => write!(f, "zipf:{exponent}"),
        }
    }
}

/// The default exponent of a Zipf distribution: that of the YCSB benchmark.
const EXPONENT: f64 = 0.99;

impl FromStr for Distribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, exponent) = text.split_once(':').map_or((text, None), |(n, e)| (n, Some(e)));
        let exponent = exponent.map(str::parse::<f64>).transpose();
        match (name, exponent) {
            ("uniform", Ok(None)) => Ok(Self::Uniform),
            ("zipf", Ok(exponent)) => match exponent.unwrap_or(EXPONENT) {
                exponent if (0.0..=10.0).contains(&exponent) => Ok(Self::Zipf(exponent)),
                _ => Err("the exponent must be from 0 to 10".into()),
            },
            _ => Err("expected uniform, zipf or zipf:EXPONENT".into()),
        }
    }
}

/// The relative weights of the request types. Their sum is not 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mix {
    /// The weight of `/get`.
    pub(crate) get: u16,
    /// The weight of `/add`.
    pub(crate) add: u16,
    /// The weight of `/remove`.
    pub(crate) remove: u16,
    /// The weight of `/increment`.
    pub(crate) increment: u16,
}

impl Mix {
    /// The sum of the weights.
    pub(crate) fn sum(self) -> u32 {
        [self.get, self.add, self.remove, self.increment].map(u32::from).iter().sum()
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("get", self.get),
            ("add", self.add),
            ("remove", self.remove),
            ("increment", self.increment),
        ];
        let mut comma = "";
        for (call, part) in parts.into_iter().filter(|(_, part)| *part > 0) {
            write!(f, "{comma}{call}={part}")?;
            comma = ",";
        }
        Ok(())
    }
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut mix = Self { get: 0, add: 0, remove: 0, increment: 0 };
        for part in text.split(',') {
            let wrong = || format!("{part:?}: expected parts like get=80,add=20");
            let (call, number) = part.split_once('=').ok_or_else(wrong)?;
            let of = match call.trim() {
                "get" => &mut mix.get,
                "add" => &mut mix.add,
                "remove" => &mut mix.remove,
                "increment" => &mut mix.increment,
                _ => return Err(wrong()),
            };
            *of = number.trim().parse().map_err(|_| wrong())?;
        }
        if mix.sum() == 0 { Err("all parts are 0".into()) } else { Ok(mix) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;

    impl BenchArgs {
        /// Parses these command line arguments.
        pub(crate) fn parse(args: &[&str]) -> Result<Self, String> {
            let command = Self::augment_args(clap::Command::new("bench").no_binary_name(true));
            let matches = command.try_get_matches_from(args).map_err(|error| error.to_string())?;
            Self::from_arg_matches(&matches).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn omitted_options_have_defaults() {
        let plan = BenchArgs::parse(&[]).unwrap();
        assert_eq!(plan.extent(), Extent::Time(Duration::from_secs(10)));
        assert_eq!((plan.connections, plan.keys, plan.value_bytes), (64, 10_000, 100));
        assert_eq!(plan.mix, Mix { get: 50, add: 50, remove: 0, increment: 0 });
        assert_eq!((plan.rate, plan.quorum, plan.fill), (None, None, false));
        assert!(plan.addrs.is_empty());
    }

    #[test]
    fn given_options_are_parsed() {
        let plan = BenchArgs::parse(&[
            "--addr",
            "a:1",
            "--addr",
            "[::1]:2",
            "--requests",
            "7",
            "--mix",
            "remove=1, get=2",
            "--distribution",
            "zipf:1.5",
            "--rate",
            "9",
            "--ttl",
            "90s",
            "--quorum",
            "majority",
            "--fill",
        ]);
        let plan = plan.unwrap();
        assert_eq!(plan.addrs, ["a:1", "[::1]:2"]);
        assert_eq!(plan.extent(), Extent::Requests(7));
        assert_eq!(plan.mix.to_string(), "get=2,remove=1");
        assert_eq!(plan.distribution, Distribution::Zipf(1.5));
        assert_eq!(plan.quorum, Some(QuorumSpec::Majority));
        assert_eq!((plan.rate, plan.fill), (Some(9), true));
        assert_eq!(plan.ttl, Some(Duration::from_secs(90)));
    }

    #[test]
    fn invalid_arguments_are_rejected_with_explanation() {
        for (args, said) in [
            (["--mix", "get"], "get=80,add=20"),
            (["--mix", "put=1"], "get=80,add=20"),
            (["--mix", "get=0"], "all parts are 0"),
            (["--distribution", "normal"], "expected uniform"),
            (["--distribution", "zipf:-1"], "from 0 to 10"),
            (["--distribution", "uniform:1"], "expected uniform"),
            (["--duration", "10"], "is not a duration"),
            (["--connections", "0"], "connections"),
            (["--addr", "here"], "has no port"),
            (["--quorum", "none"], "majority"),
            (["--rate", "0"], "rate"),
        ] {
            let refused = BenchArgs::parse(&args).unwrap_err();
            assert!(refused.contains(said), "{args:?}: {refused}");
        }
        assert!(BenchArgs::parse(&["--requests", "1", "--duration", "1s"]).is_err());
    }
}
