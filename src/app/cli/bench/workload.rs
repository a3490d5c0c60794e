//! Creates the requests from the plan and its seed, so that they can be repeated.

use std::fmt::Write;
use std::sync::Arc;

use bytes::Bytes;
use lally_domain::QuorumSpec;
use lally_ports::OpKind;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution as _, Zipf};

use super::args::{BenchArgs, Distribution};
use super::redis::encode;

pub(crate) const CALLS: [OpKind; 4] = [OpKind::Get, OpKind::Add, OpKind::Remove, OpKind::Increment];

/// Creates the requests of one connection.
#[derive(Debug)]
pub(crate) struct Workload {
    plan: Arc<BenchArgs>,
    value: Arc<str>,
    random: StdRng,
    zipf: Option<Zipf<f64>>,
}

impl Workload {
    /// The requests of the connection with this number.
    pub(crate) fn new(plan: &Arc<BenchArgs>, value: &Arc<str>, connection: u64) -> Self {
        // The command line only accepts exponents that work here.
        let zipf = match plan.distribution {
            Distribution::Uniform => None,
            #[expect(clippy::cast_precision_loss, reason = "at most a thousand million")]
            Distribution::Zipf(exponent) => Zipf::new(plan.keys as f64, exponent).ok(),
        };
        // Every connection needs its own seed. With `seed + connection`, a run with the next seed
        // would repeat most requests.
        let seed = plan.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(connection);
        let random = StdRng::seed_from_u64(seed);
        Self { plan: Arc::clone(plan), value: Arc::clone(value), random, zipf }
    }

    /// The value that is written to all keys.
    pub(crate) fn value(plan: &BenchArgs) -> Arc<str> {
        let mut random = StdRng::seed_from_u64(plan.seed);
        Alphanumeric.sample_string(&mut random, plan.value_bytes as usize).into()
    }

    /// The next request: the call and its body.
    pub(crate) fn draw(&mut self) -> (OpKind, Bytes) {
        let mix = self.plan.mix;
        let part = self.random.random_range(0..mix.sum());
        let [get, add, remove] = [mix.get, mix.add, mix.remove].map(u32::from);
        let call = match part {
            part if part < get => OpKind::Get,
            part if part < get + add => OpKind::Add,
            part if part < get + add + remove => OpKind::Remove,
            _ => OpKind::Increment,
        };
        let key = self.draw_key();
        (call, self.body(call, key))
    }

    /// Builds the request that writes this key in the fill phase.
    pub(crate) fn fill(&self, key: u64) -> (OpKind, Bytes) {
        (OpKind::Add, self.body(OpKind::Add, key))
    }

    fn draw_key(&mut self) -> u64 {
        let keys = self.plan.keys;
        match &self.zipf {
            None => self.random.random_range(0..keys),
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "from 1 on"
            )]
            Some(zipf) => (zipf.sample(&mut self.random) as u64).clamp(1, keys) - 1,
        }
    }

    fn body(&self, call: OpKind, key: u64) -> Bytes {
        if self.plan.redis.is_empty() { self.json(call, key) } else { self.command(call, key) }
    }

    /// Builds a request as a Redis command.
    fn command(&self, call: OpKind, key: u64) -> Bytes {
        let (counter, key) = (format!("bench-counter-{key}"), format!("bench-{key}"));
        let ttl = self.plan.ttl.map(|ttl| ttl.as_millis().to_string());
        let arguments = match (call, &ttl) {
            (OpKind::Add, None) => vec!["SET", &key, &self.value],
            (OpKind::Add, Some(ttl)) => vec!["SET", &key, &self.value, "PX", ttl],
            (OpKind::Remove, _) => vec!["DEL", &key],
            (OpKind::Increment, _) => vec!["INCR", &counter],
            _ => vec!["GET", &key],
        };
        encode(&arguments)
    }

    /// Builds a request as a JSON body. Keys and values need no escaping, because they consist of letters and digits.
    fn json(&self, call: OpKind, key: u64) -> Bytes {
        let mut body = String::with_capacity(64 + self.value.len());
        let kind = if call == OpKind::Increment { "counter-" } else { "" };
        write!(body, r#"{{"key":"bench-{kind}{key}""#).unwrap_or_default();
        if call == OpKind::Add {
            write!(body, r#","value":"{}""#, self.value).unwrap_or_default();
            if let Some(ttl) = self.plan.ttl {
                write!(body, r#","ttl_ms":{}"#, ttl.as_millis()).unwrap_or_default();
            }
        }
        if let Some(quorum) = self.plan.quorum {
            match quorum {
                QuorumSpec::Count(count) => write!(body, r#","quorum":{count}"#),
                named => write!(body, r#","quorum":"{named}""#),
            }
            .unwrap_or_default();
        }
        body.push('}');
        body.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value as Json;
    use std::collections::BTreeMap;

    fn plan(args: &[&str]) -> Arc<BenchArgs> {
        Arc::new(BenchArgs::parse(args).unwrap())
    }

    fn workload(plan: &Arc<BenchArgs>, connection: u64) -> Workload {
        Workload::new(plan, &Workload::value(plan), connection)
    }

    fn drawn(plan: &Arc<BenchArgs>, connection: u64) -> Vec<(OpKind, Json)> {
        let mut workload = workload(plan, connection);
        let requests = (0..10_000).map(|_| workload.draw());
        requests.map(|(call, body)| (call, serde_json::from_slice(&body).unwrap())).collect()
    }

    /// How often each key is used, the most frequent first.
    fn frequencies(plan: &Arc<BenchArgs>) -> Vec<usize> {
        let mut keys = BTreeMap::<_, usize>::new();
        for (_, body) in drawn(plan, 1) {
            *keys.entry(body["key"].as_str().unwrap().to_owned()).or_default() += 1;
        }
        let mut counts: Vec<_> = keys.into_values().collect();
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts
    }

    #[test]
    fn requests_are_determined_by_seed_and_connection() {
        let plan_of = |seed| plan(&["--seed", seed]);
        assert_eq!(drawn(&plan_of("7"), 3), drawn(&plan_of("7"), 3));
        assert_ne!(drawn(&plan_of("7"), 3), drawn(&plan_of("7"), 4));
        assert_ne!(drawn(&plan_of("7"), 3), drawn(&plan_of("8"), 2));
    }

    #[test]
    fn requests_follow_mix_and_have_expected_fields() {
        let mix = ["--mix", "get=6,add=3,remove=1", "--value-bytes", "7", "--quorum", "2"];
        let plan = plan(&[&mix[..], &["--ttl", "2s"]].concat());
        let requests = drawn(&plan, 1);
        for (call, expected) in
            [(OpKind::Get, 6_000), (OpKind::Add, 3_000), (OpKind::Remove, 1_000)]
        {
            let of_call: Vec<_> = requests.iter().filter(|(of, _)| *of == call).collect();
            assert!(of_call.len().abs_diff(expected) < 200, "{call:?}: {}", of_call.len());
            for (_, body) in of_call {
                assert_eq!(body["quorum"], 2);
                assert_eq!(
                    body["value"].as_str().map(str::len),
                    (call == OpKind::Add).then_some(7)
                );
                assert_eq!(body["ttl_ms"].as_u64(), (call == OpKind::Add).then_some(2_000));
            }
        }
    }

    #[test]
    fn redis_mode_builds_redis_commands() {
        let plan = plan(&["--redis", "a:1", "--value-bytes", "2", "--ttl", "1s"]);
        let workload = workload(&plan, 1);
        let (_, set) = workload.fill(9);
        let expected = format!(
            "*5\r\n$3\r\nSET\r\n$7\r\nbench-9\r\n$2\r\n{}\r\n$2\r\nPX\r\n$4\r\n1000\r\n",
            workload.value
        );
        assert_eq!(set, expected);
        assert!(workload.body(OpKind::Increment, 1).ends_with(b"bench-counter-1\r\n"));
    }

    #[test]
    fn named_quorum_is_sent_as_string() {
        let (_, body) = workload(&plan(&["--quorum", "all"]), 1).fill(9);
        let body: Json = serde_json::from_slice(&body).unwrap();
        assert_eq!((&body["key"], &body["quorum"]), (&"bench-9".into(), &"all".into()));
    }

    #[test]
    fn key_frequencies_follow_distribution() {
        let uniform = frequencies(&plan(&["--keys", "100"]));
        assert_eq!(uniform.len(), 100);
        assert!(uniform[0] < 150 && uniform[99] > 50, "{uniform:?}");
        let zipf = frequencies(&plan(&["--keys", "100", "--distribution", "zipf:1"]));
        // 1 / (1 + 1/2 + ... + 1/100) is 0.193.
        assert!(zipf[0].abs_diff(1_930) < 200 && zipf[1].abs_diff(965) < 150, "{zipf:?}");
        let only_one = frequencies(&plan(&["--keys", "1", "--distribution", "zipf"]));
        assert_eq!(only_one, [10_000]);
    }
}
