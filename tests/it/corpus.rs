//! Runs the fuzz targets on their corpus and on mutations of it, as normal tests without a fuzzer.

#[path = "../../fuzz/targets.rs"]
mod targets;

use std::fs;
use std::path::{Path, PathBuf};

use super::process::mutation::Mutator;
use super::results;

fn corpus_of(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target)
}

/// The contents of the corpus files of `target`, sorted by file name.
fn corpus(target: &str) -> Vec<Vec<u8>> {
    let files = fs::read_dir(corpus_of(target)).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Byte strings that mutations insert: lengths, tags and terminators that are edge cases for parsers.
const STUMBLES: &[&[u8]] = &[
    b"\0",
    b"\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\x80",
    b"\x0a\xff\x0f",
    b"{",
    b"\"",
    b"\\ud800",
    b": ",
    b"\n",
    b"- ",
    b"&a [*a]",
    b"!!binary ",
    b"1e999",
    b"\xf0\x9f",
];

#[test]
fn fuzz_targets_survive_corpus() {
    for (name, target) in targets::TARGETS {
        let corpus = corpus(name);
        assert!(corpus.len() >= 4, "{name} has {} files", corpus.len());
        for bytes in &corpus {
            target(bytes);
        }
        target(b"");
    }
}

#[test]
fn fuzz_targets_survive_mutated_corpus() {
    let seed = results::seed();
    let count = results::from_env("LALLY_TEST_CORPUS").unwrap_or(100);
    for (name, target) in targets::TARGETS {
        let corpus = corpus(name);
        let mut mutator = Mutator::new(seed);
        (0..count).for_each(|_| target(&mutator.one_of(&corpus, STUMBLES)));
    }
}
