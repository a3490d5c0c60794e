//! Rules of the architecture that the compiler does not check: dependencies between crates, import cycles, and the
//! form of files.
//!
//! A small tokenizer drops comments and literals, and finds the paths that a file names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const VAGUE_NAMES: [&str; 5] = ["utils", "helpers", "common", "misc", "manager"];

/// A file below `src`.
struct Source {
    /// Relative to `src`.
    path: PathBuf,
    /// The folder of its crate, relative to `src`.
    crate_dir: PathBuf,
    text: String,
    /// Compiled for tests only: declared behind `#[cfg(test)]`.
    for_tests: bool,
}

impl Source {
    /// The module path from `src`. `adapters/http/api/routes.rs` is `[adapters, http, api, routes]`.
    fn module(&self) -> Vec<String> {
        let mut module = segments(&self.path.with_extension(""));
        if self.is_folder_root() {
            module.pop();
        }
        module
    }

    fn is_folder_root(&self) -> bool {
        self.path.ends_with("mod.rs") || self.path.ends_with("lib.rs")
    }

    /// The paths into its own crate that the production code names, each from `src`.
    fn imports(&self) -> impl Iterator<Item = Vec<String>> {
        paths(&tokens(self.production())).into_iter().filter_map(|path| {
            let mut base = match path.first()?.as_str() {
                "crate" => segments(&self.crate_dir),
                "self" | "super" => self.module(),
                _ => return None,
            };
            for segment in path {
                match segment.as_str() {
                    "crate" | "self" => {}
                    "super" => _ = base.pop(),
                    _ => base.push(segment),
                }
            }
            Some(base)
        })
    }

    /// The text before the unit tests.
    fn production(&self) -> &str {
        let tests = self.text.find("#[cfg(test)]\nmod tests");
        &self.text[..tests.unwrap_or(self.text.len())]
    }
}

fn segments(path: &Path) -> Vec<String> {
    path.iter().map(|part| part.to_string_lossy().into_owned()).collect()
}

/// Identifiers and punctuation, without comments, strings, characters and lifetimes.
fn tokens(text: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let skip = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").map_or(rest.len(), |end| end + 2)
        } else if let Some(length) = raw_string(rest).or_else(|| quoted(rest)) {
            length
        } else if first == '_' || first.is_alphanumeric() {
            let end = rest.find(|c: char| c != '_' && !c.is_alphanumeric()).unwrap_or(rest.len());
            tokens.push(rest[..end].to_owned());
            end
        } else if rest.starts_with("::") {
            tokens.push("::".to_owned());
            2
        } else {
            if !first.is_whitespace() {
                tokens.push(first.to_string());
            }
            first.len_utf8()
        };
        rest = &rest[skip..];
    }
    tokens
}

fn raw_string(text: &str) -> Option<usize> {
    let body = text.strip_prefix("br").or_else(|| text.strip_prefix('r'))?;
    let hashes = body.len() - body.trim_start_matches('#').len();
    body[hashes..].starts_with('"').then_some(())?;
    let start = text.len() - body.len() + hashes + 1;
    let end = format!("\"{}", "#".repeat(hashes));
    Some(text[start..].find(&end).map_or(text.len(), |at| start + at + end.len()))
}

/// The length of a string, a character or a lifetime at the start of the text.
fn quoted(text: &str) -> Option<usize> {
    let quote = text.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            _ if c == quote => return Some(at + 1),
            // No closing quote where a character's would be: a lifetime.
            _ if quote == '\'' && at > 1 && !text[1..].starts_with('\\') => return Some(1),
            _ => {}
        }
    }
    Some(text.len())
}

/// Every path with its segments: `use` trees spread out, and `a::b` anywhere else.
fn paths(tokens: &[String]) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        // `use<..>` behind a type says what that captures.
        if token == "use" && tokens.get(at + 1).is_none_or(|next| next != "<") {
            at = use_tree(tokens, at + 1, &[], &mut found);
        } else if is_name(token) && tokens.get(at + 1).is_some_and(|next| next == "::") {
            let mut path = vec![token.clone()];
            while tokens.get(at + 1).is_some_and(|next| next == "::")
                && tokens.get(at + 2).is_some_and(|next| is_name(next))
            {
                path.push(tokens[at + 2].clone());
                at += 2;
            }
            found.push(path);
            at += 1;
        } else {
            at += 1;
        }
    }
    found
}

/// Reads one tree of a `use`, and returns where it ends.
fn use_tree(
    tokens: &[String],
    start: usize,
    prefix: &[String],
    found: &mut Vec<Vec<String>>,
) -> usize {
    let mut path = prefix.to_vec();
    let mut at = start;
    while let Some(token) = tokens.get(at) {
        match token.as_str() {
            "{" => {
                at += 1;
                while tokens.get(at).is_some_and(|token| token != "}") {
                    at = use_tree(tokens, at, &path, found);
                    at += usize::from(tokens.get(at).is_some_and(|token| token == ","));
                }
                return at + 1;
            }
            "," | "}" | ";" => break,
            "as" => at += 1,
            "::" | "*" => {}
            // `use a::{self}` is `use a`.
            "self" if !path.is_empty() => {}
            name => path.push(name.to_owned()),
        }
        at += 1;
    }
    found.push(path);
    at
}

fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c == '_' || c.is_alphabetic())
}

/// For each file in `folder`, the other files there that it imports. A re-export counts for the file that defines it.
fn imports<'a>(sources: &'a [Source], folder: &str) -> BTreeMap<&'a Path, BTreeSet<&'a Path>> {
    let mut exports = BTreeMap::new();
    for source in sources.iter().filter(|it| it.is_folder_root() && it.path != Path::new("lib.rs"))
    {
        for mut path in paths(&tokens(&source.text)) {
            path.retain(|part| part != "self");
            let name = [&source.module(), &path[path.len() - 1..]].concat();
            exports.insert(name, [source.module(), path].concat());
        }
    }
    let is_wanted =
        |it: &&Source| it.path.starts_with(folder) && !it.is_folder_root() && !it.for_tests;
    let files: Vec<_> = sources.iter().filter(is_wanted).map(|it| (it.module(), it)).collect();
    let mut imports = BTreeMap::<_, BTreeSet<_>>::new();
    for (module, source) in &files {
        for path in source.imports() {
            let path = exports.iter().find(|it| path.starts_with(it.0)).map_or(&path, |it| it.1);
            // The name of a folder stands for all its files.
            let named = files.iter().filter(|(other, _)| {
                other != module && (path.starts_with(other) || other.starts_with(path))
            });
            imports.entry(&*source.path).or_default().extend(named.map(|it| &*it.1.path));
        }
    }
    imports
}

/// The imports that are left when all files that import nothing, or that nothing imports, are taken away.
fn import_cycles(sources: &[Source], folder: &str) -> Vec<String> {
    let mut left = imports(sources, folder);
    assert!(!left.is_empty(), "{folder} has no files");
    loop {
        let before = left.clone();
        left.retain(|file, named| {
            named.retain(|it| before.contains_key(it));
            !named.is_empty() && before.values().any(|it| it.contains(file))
        });
        if left == before {
            return left
                .iter()
                .map(|(file, named)| format!("{} names {named:?}", file.display()))
                .collect();
        }
    }
}

fn form_violations(source: &Source) -> Vec<String> {
    let path = source.path.display();
    let mut found = Vec::new();
    if !source.text.starts_with("//! ") {
        found.push(format!("{path} does not open with //!"));
    }
    if source.is_folder_root() && source.path != Path::new("lib.rs") && !declares_only(&source.text)
    {
        found.push(format!("{path} holds code"));
    }
    for part in source.module() {
        // `domain/types` holds the data types, such as lists and streams.
        let is_vague_types = part == "types" && !source.path.starts_with("domain/types");
        if VAGUE_NAMES.contains(&part.as_str()) || is_vague_types {
            found.push(format!("{path}: {part} says nothing"));
        }
    }
    found
}

/// Whether there is nothing but `mod name;`, `use ...;` and attributes.
fn declares_only(text: &str) -> bool {
    let tokens = tokens(text);
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        let end = match token.as_str() {
            "#" => "]",
            "pub" if tokens.get(at + 1).is_some_and(|next| next == "(") => ")",
            "pub" => "pub",
            "mod" | "use" => ";",
            _ => return false,
        };
        // An inline module is code.
        let inline = token == "mod" && tokens.get(at + 2).is_some_and(|next| next == "{");
        let Some(length) = tokens[at..].iter().position(|token| token == end) else { return false };
        if inline {
            return false;
        }
        at += length + 1;
    }
    true
}

fn read(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|_| panic!("{} is missing", path.display()))
}

/// The crates in the section `[section]` of a manifest, without the optional ones.
fn dependencies(manifest: &str, section: &str) -> Vec<String> {
    let lines = manifest.lines().skip_while(|line| *line != format!("[{section}]")).skip(1);
    lines
        .take_while(|line| !line.starts_with('['))
        .filter(|line| line.starts_with(char::is_alphabetic) && !line.contains("optional = true"))
        .filter_map(|line| line.split([' ', '.']).next().map(str::to_owned))
        .collect()
}

/// All Rust files below `src`. Symbolic links lead out of it, and are skipped.
fn sources() -> Vec<Source> {
    fn walk(src: &Path, dir: &Path, parent_crate: &Path, found: &mut Vec<Source>) {
        let crate_dir = if src.join(dir).join("Cargo.toml").exists() { dir } else { parent_crate };
        for entry in fs::read_dir(src.join(dir)).unwrap().map(Result::unwrap) {
            let (path, kind) = (dir.join(entry.file_name()), entry.file_type().unwrap());
            if kind.is_dir() {
                walk(src, &path, crate_dir, found);
            } else if kind.is_file() && path.extension().is_some_and(|ending| ending == "rs") {
                let text = read(entry.path());
                found.push(Source { path, crate_dir: crate_dir.into(), text, for_tests: false });
            }
        }
    }
    let (src, mut found) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), Vec::new());
    walk(&src, Path::new(""), Path::new(""), &mut found);
    mark_for_tests(&mut found);
    found
}

/// Marks the files whose `mod` line stands behind `#[cfg(test)]`.
fn mark_for_tests(sources: &mut [Source]) {
    let mut for_tests = BTreeSet::new();
    for source in sources.iter() {
        let parent = source.module();
        for (_, behind) in source
            .text
            .match_indices("#[cfg(test)]")
            .map(|(at, m)| (at, &source.text[at + m.len()..]))
        {
            let mut words = behind.split_whitespace().skip_while(|word| word.starts_with("pub"));
            if words.next() == Some("mod")
                && let Some(name) = words.next().and_then(|word| word.strip_suffix(';'))
            {
                for_tests.insert([&parent[..], &[name.to_owned()]].concat());
            }
        }
    }
    for source in sources {
        source.for_tests = for_tests.iter().any(|module| source.module().starts_with(module));
    }
}

/// The design names these packages and this top level. Do not replace them, even if something else measures better.
#[test]
fn packages_and_top_level_of_the_design_exist_and_are_used() {
    let (crates, sources) =
        (dependencies(&read("Cargo.toml"), "workspace.dependencies"), sources());
    let production = sources.iter().filter(|source| !source.for_tests);
    let used: BTreeSet<_> =
        production.flat_map(|it| paths(&tokens(it.production()))).flatten().collect();
    let packages =
        "tokio async-trait axum tonic prost serde serde_yaml figment clap dashmap tracing mockall";
    for package in packages.split(' ') {
        assert!(crates.iter().any(|it| it == package), "Cargo.toml lacks {package}");
        assert!(used.contains(&package.replace('-', "_")), "nothing in src uses {package}");
    }
    let exported = tokens(&read("src/lib.rs"));
    for layer in ["domain", "ports", "adapters", "app"] {
        assert!(sources.iter().any(|it| it.path.starts_with(layer)), "src/{layer} is missing");
        assert!(exported.iter().any(|it| it == layer), "src/lib.rs does not export {layer}");
    }
    assert!(read("build.rs").contains("proto"));
    assert!(read("proto/lally/v1/peer.proto").contains("service "));
    assert!(read("examples/custom_store.rs").lines().count() < 100);
}

#[test]
fn crates_depend_only_on_inner_layers() {
    /// Crates without an async runtime or I/O.
    const PURE: &str = "bytes crc serde thiserror triomphe wildmatch xxhash-rust";
    let is_in = |list: &str, name: &str| list.split(' ').any(|it| it == name);
    let crate_dirs: BTreeSet<_> = sources().into_iter().map(|it| it.crate_dir).collect();
    for dir in crate_dirs.iter().filter(|dir| dir.parent().is_some()) {
        let names =
            dependencies(&read(Path::new("src").join(dir).join("Cargo.toml")), "dependencies");
        assert!(!names.is_empty(), "found no dependencies of {}", dir.display());
        for name in &names {
            let is_inner = !name.starts_with("lally") || is_in("lally-domain lally-ports", name);
            let is_allowed = match dir.to_str().unwrap() {
                "domain" => is_in(PURE, name),
                "ports" => is_in(PURE, name) || is_in("async-trait lally-domain", name),
                "app/engine" => is_inner,
                "app/daemon" | "app/cli" => true,
                _ => is_inner || is_in("lally-clients lally-formats", name),
            };
            assert!(is_allowed, "src/{} must not depend on {name}", dir.display());
        }
    }
}

#[test]
fn settings_and_client_protocols_have_no_import_cycles() {
    let (sources, folders) = (sources(), ["adapters/config", "adapters/http/api", "adapters/resp"]);
    let found = folders.map(|folder| import_cycles(&sources, folder)).concat();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn only_replica_merges_into_the_store() {
    let merges = |source: &Source| {
        let is_merge = |it: &[String]| it == ["store", ".", "merge"];
        source.path.starts_with("app")
            && !source.for_tests
            && tokens(source.production()).windows(3).any(is_merge)
    };
    let found: Vec<_> = sources().into_iter().filter(merges).map(|it| it.path).collect();
    assert_eq!(found, [Path::new("app/engine/storage/replica.rs")]);
}

#[test]
fn files_have_a_doc_comment_and_a_clear_name_and_folder_roots_have_no_code() {
    let found: Vec<_> = sources().iter().flat_map(form_violations).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}
