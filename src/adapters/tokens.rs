//! `TokenFile`: tokens and what they allow, from a file that has only their hashes.
//!
//! A token is 32 random bytes, so a plain SHA-256 of it can neither be guessed nor reversed. Slow hashes are for
//! passwords that people choose. The token of a request is hashed and compared with all known ones in constant time,
//! so the time that this takes reveals nothing.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use lally_domain::{Access, Role};
use lally_ports::Authenticator;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The maximum number of tokens. With more, comparing them would be most of the cost of a request.
const MAX_TOKENS: usize = 1_000;

const MAX_FILE_BYTES: u64 = 1_024 * 1_024;

const MAX_NAME_BYTES: usize = 64;

/// The prefix of new tokens. It makes a leaked token recognizable.
const PREFIX: &str = "lally_";

const HEADER: &str = "\
# Tokens of a Lally node, created with `lally token new`. See docs/security.md. This file contains
# only SHA-256 hashes. To revoke a token, remove its entry and send the node a SIGHUP.
";

/// The tokens in a file.
#[derive(Debug)]
pub struct TokenFile {
    path: PathBuf,
    can_deny: CanDeny,
    known: ArcSwap<Vec<Known>>,
}

/// Whether a name in `deny` is that of a Redis command or of a group of them. A typo must not allow a command.
pub type CanDeny = fn(&str) -> bool;

/// The name and the permissions of a token to create.
#[derive(Debug, Clone, Copy)]
pub struct NewToken<'a> {
    /// The name of the token in the file.
    pub name: &'a str,
    /// The role of the token.
    pub role: Role,
    /// The prefixes of the keys and channels that the token may access. Empty means all.
    pub prefixes: &'a [String],
    /// The Redis commands that the token must not call.
    pub deny: &'a [String],
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Known {
    hash: Hash,
    access: Arc<Access>,
}

type Hash = [u8; 32];

/// An error in a token file, or why a token could not be created.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file cannot be read or written.
    #[error("token file {}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error.
        error: io::Error,
    },
    /// The file has invalid contents.
    #[error("token file {}: {wrong}", path.display())]
    Wrong {
        /// The file.
        path: PathBuf,
        /// What is wrong, and what is expected.
        wrong: String,
    },
}

/// An entry of the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    name: String,
    role: String,
    sha256: String,
    prefixes: Option<Vec<String>>,
    #[serde(default)]
    deny: Vec<String>,
}

impl TokenFile {
    /// Reads the file.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn open(path: &Path, can_deny: CanDeny) -> Result<Self, TokenError> {
        let known = ArcSwap::from_pointee(read(path, can_deny)?);
        Ok(Self { path: path.to_owned(), can_deny, known })
    }

    /// Reads the file again. Calling the returned function replaces the present tokens.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn reread(this: &Arc<Self>) -> Result<impl FnOnce() + Send + use<>, TokenError> {
        let (this, known) = (Arc::clone(this), Arc::new(read(&this.path, this.can_deny)?));
        Ok(move || this.known.store(known))
    }

    /// The number of tokens.
    pub fn count(&self) -> usize {
        self.known.load().len()
    }
}

impl Authenticator for TokenFile {
    fn access(&self, token: &[u8]) -> Option<Arc<Access>> {
        let hash: Hash = Sha256::digest(token).into();
        let known = self.known.load();
        // Compares with all tokens, even after a match, so that the time reveals nothing.
        let right = known.iter().fold(None, |right, known| {
            if bool::from(known.hash.ct_eq(&hash)) { Some(known) } else { right }
        });
        right.map(|known| Arc::clone(&known.access))
    }
}

/// Creates a token and appends its hash to the file, which is created if it does not exist. The returned token is not
/// stored anywhere.
///
/// # Errors
/// [`TokenError`], also if the file has a token with this name. The file is unchanged then.
pub fn create(path: &Path, new: NewToken<'_>, can_deny: CanDeny) -> Result<String, TokenError> {
    // If the path is a link, replaces its target, not the link.
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let failed = |error| TokenError::Io { path: path.to_owned(), error };
    let before = match text(path) {
        Err(TokenError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
            HEADER.to_owned()
        }
        text => text?,
    };
    let token = format!("{PREFIX}{}", hexadecimal(&rand::random::<Hash>()));
    let end = if before.ends_with('\n') { "" } else { "\n" };
    let after = format!("{before}{end}{}", entry(new, &token));
    // Checks the result, because the new entry may not fit the existing contents.
    parse(path, &after, can_deny)?;
    write_beside(path, &after).map_err(failed)?;
    Ok(token)
}

/// An entry of the file. Text is quoted as in JSON.
fn entry(NewToken { name, role, prefixes, deny }: NewToken<'_>, token: &str) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let hash = hexadecimal(&Sha256::digest(token));
    let list = |field: &str, texts: &[String]| {
        let texts: Vec<String> = texts.iter().map(|text| quoted(text)).collect();
        if texts.is_empty() {
            String::new()
        } else {
            format!("  {field}: [{}]\n", texts.join(", "))
        }
    };
    let (prefixes, deny) = (list("prefixes", prefixes), list("deny", deny));
    let (name, role) = (quoted(name), role.as_str());
    format!("- name: {name}\n  role: {role}\n  sha256: \"{hash}\"\n{prefixes}{deny}")
}

/// Replaces a file as a whole. Concurrent readers see either the old or the new contents.
fn write_beside(path: &Path, text: &str) -> io::Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    let draft = PathBuf::from(draft);
    let written = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft);
    let mut file = written?;
    let done = copy_owner_and_mode(path, &file)
        .and_then(|()| file.write_all(text.as_bytes()))
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&draft, path));
    if done.is_err() {
        fs::remove_file(&draft).ok();
    }
    done
}

/// Copies the owner and the mode of the file that will be replaced, so that the node can still read it.
fn copy_owner_and_mode(path: &Path, file: &File) -> io::Result<()> {
    let old = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        old => old?,
    };
    file.set_permissions(old.permissions())?;
    let new = file.metadata()?;
    if (old.uid(), old.gid()) == (new.uid(), new.gid()) {
        return Ok(());
    }
    fchown(file, Some(old.uid()), Some(old.gid()))
}

fn read(path: &Path, can_deny: CanDeny) -> Result<Vec<Known>, TokenError> {
    parse(path, &text(path)?, can_deny)
}

fn text(path: &Path) -> Result<String, TokenError> {
    let failed = |error| TokenError::Io { path: path.to_owned(), error };
    let mut text = String::new();
    let file = File::open(path).map_err(failed)?;
    file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text).map_err(failed)?;
    if text.len() as u64 > MAX_FILE_BYTES {
        let wrong = format!("it is longer than {MAX_FILE_BYTES} bytes");
        return Err(TokenError::Wrong { path: path.to_owned(), wrong });
    }
    Ok(text)
}

fn parse(path: &Path, text: &str, can_deny: CanDeny) -> Result<Vec<Known>, TokenError> {
    let refuse = |wrong: String| TokenError::Wrong { path: path.to_owned(), wrong };
    // A file without entries is parsed as null.
    let lines: Option<Vec<Line>> = serde_yaml::from_str(text).map_err(|error| {
        refuse(format!(
            "{error}; expected a list of entries with name, role, sha256 and optional prefixes and deny, as created with `lally token new`"
        ))
    })?;
    let lines = lines.unwrap_or_default();
    if lines.len() > MAX_TOKENS {
        return Err(refuse(format!("{} tokens; expected at most {MAX_TOKENS}", lines.len())));
    }
    let (mut names, mut hashes) = (HashSet::new(), HashSet::new());
    let mut known = Vec::with_capacity(lines.len());
    for line in lines {
        let in_entry = |wrong: String| refuse(format!("entry {:?}: {wrong}", line.name));
        if line.name.is_empty() || line.name.len() > MAX_NAME_BYTES {
            return Err(in_entry(format!("expected a name of 1 to {MAX_NAME_BYTES} bytes")));
        }
        if !names.insert(line.name.clone()) {
            return Err(in_entry("another entry has the same name".into()));
        }
        let role = Role::named(&line.role).ok_or_else(|| {
            in_entry(format!("unknown role {:?}; expected read, write or admin", line.role))
        })?;
        let hash = hash(&line.sha256)
            .ok_or_else(|| in_entry("invalid sha256; expected 64 hexadecimal digits".into()))?;
        if !hashes.insert(hash) {
            return Err(in_entry("another entry has the same sha256".into()));
        }
        let access = match line.prefixes.clone() {
            None => Access::to_all_keys(role),
            Some(prefixes) => {
                Access::to_prefixes(role, prefixes).map_err(|wrong| in_entry(wrong.to_string()))?
            }
        };
        if let Some(unknown) = line.deny.iter().find(|name| !can_deny(name)) {
            return Err(in_entry(format!(
                "cannot deny {unknown:?}; expected a Redis command such as flushall, or a group such as @scripting"
            )));
        }
        let access = access.denying(&line.deny).named(&line.name);
        known.push(Known { hash, access: Arc::new(access) });
    }
    Ok(known)
}

fn hash(text: &str) -> Option<Hash> {
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    if !rest.is_empty() {
        return None;
    }
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |[high, low]: &[u8; 2]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok();
    let bytes: Option<Vec<u8>> = pairs.iter().map(byte).collect();
    bytes?.try_into().ok()
}

fn hexadecimal(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from_digit(nibble.into(), 16);
    bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).filter_map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn can_deny(name: &str) -> bool {
        name == "flushall"
    }

    fn create(
        path: &Path,
        name: &str,
        role: Role,
        prefixes: &[String],
    ) -> Result<String, TokenError> {
        super::create(path, NewToken { name, role, prefixes, deny: &[] }, can_deny)
    }

    fn written(text: &str) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.yml");
        fs::write(&path, text).unwrap();
        (dir, path)
    }

    #[test]
    fn created_token_grants_its_access_and_is_not_stored_in_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.yml");
        let prefixes = ["user:".to_owned(), "a\"b\\é: ".to_owned()];
        let reader = create(&path, "reader", Role::Read, &[]).unwrap();
        let writer = create(&path, "a \"name\": x", Role::Write, &prefixes).unwrap();
        let admin = create(&path, "admin", Role::Admin, &[]).unwrap();
        let tokens = TokenFile::open(&path, can_deny).unwrap();
        assert_eq!(tokens.count(), 3);
        let access = |token: &str| tokens.access(token.as_bytes()).map(|access| (*access).clone());
        assert_eq!(access(&reader), Some(Access::to_all_keys(Role::Read).named("reader")));
        assert_eq!(access(&admin), Some(Access::to_all_keys(Role::Admin).named("admin")));
        let expected = Access::to_prefixes(Role::Write, prefixes.to_vec()).unwrap();
        assert_eq!(access(&writer), Some(expected.named("a \"name\": x")));
        let text = fs::read_to_string(&path).unwrap();
        for token in [&reader, &writer, &admin] {
            assert_eq!(token.len(), PREFIX.len() + 64);
            assert!(!text.contains(&token[PREFIX.len()..]));
        }
        for wrong in ["", "x", &reader[1..], &format!("{reader} "), &reader.to_uppercase()] {
            assert_eq!(access(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn token_file_is_owner_only_and_unchanged_by_failed_create() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.yml");
        create(&path, "one", Role::Read, &[]).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let link = dir.path().join("link.yml");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        create(&link, "zero", Role::Read, &[]).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
        assert!(link.is_symlink());
        fs::remove_file(&link).unwrap();
        let before = fs::read_to_string(&path).unwrap();
        assert!(before.contains("zero"));
        for (name, role, prefixes) in [
            ("one", Role::Read, vec![]),
            ("", Role::Read, vec![]),
            ("two", Role::Admin, vec!["a".to_owned()]),
        ] {
            assert!(create(&path, name, role, &prefixes).is_err());
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), before);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn externally_computed_hash_is_accepted() {
        // printf secret | sha256sum
        let hash = "2BB80D537B1DA3E38BD30361AA855686BDE0EACD7162FEF6A25FE97BF527A25B";
        let (_dir, path) = written(&format!("- {{name: a, role: write, sha256: {hash}}}"));
        let tokens = TokenFile::open(&path, can_deny).unwrap();
        assert!(tokens.access(b"secret").is_some());
        assert!(tokens.access(b"Secret").is_none());
    }

    #[test]
    fn invalid_entry_error_names_file_and_expected_form() {
        let hash = "0".repeat(64);
        for (text, says) in [
            ("name: a".to_owned(), "expected a list"),
            (format!("- {{name: a, role: write, sha256: {hash}, prefix: x}}"), "prefix"),
            (format!("- {{name: a, role: root, sha256: '{hash}'}}"), "read, write or admin"),
            ("- {name: a, role: read, sha256: abc}".to_owned(), "64 hexadecimal"),
            (format!("- {{name: a, role: read, sha256: 'é{}'}}", &hash[2..]), "64 hexadecimal"),
            (format!("- {{name: a, role: admin, sha256: '{hash}', prefixes: [x]}}"), "admin"),
            (format!("- {{name: a, role: read, sha256: '{hash}', prefixes: []}}"), "empty"),
            (format!("- {{name: a, role: write, sha256: '{hash}', deny: [flushal]}}"), "flushal"),
            (
                format!("- {{name: a, role: read, sha256: '{hash}'}}\n").repeat(2),
                "another entry has the same name",
            ),
            (
                format!(
                    "- {{name: a, role: read, sha256: '{hash}'}}\n- {{name: b, role: read, sha256: '{hash}'}}"
                ),
                "the same sha256",
            ),
        ] {
            let (_dir, path) = written(&text);
            let said = TokenFile::open(&path, can_deny).unwrap_err().to_string();
            assert!(said.contains(says) && said.contains("tokens.yml"), "{text}: {said}");
        }
        let missing = TokenFile::open(Path::new("/nonexistent/tokens.yml"), can_deny).unwrap_err();
        assert!(missing.to_string().contains("/nonexistent/tokens.yml"));
    }

    #[test]
    fn reload_replaces_tokens_unless_file_is_invalid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.yml");
        let old = create(&path, "old", Role::Read, &[]).unwrap();
        let tokens = Arc::new(TokenFile::open(&path, can_deny).unwrap());
        fs::write(&path, "- {name: old}").unwrap();
        assert!(TokenFile::reread(&tokens).is_err());
        fs::remove_file(&path).unwrap();
        let new = create(&path, "new", Role::Read, &[]).unwrap();
        let change_over = TokenFile::reread(&tokens).unwrap();
        assert!(tokens.access(old.as_bytes()).is_some() && tokens.access(new.as_bytes()).is_none());
        change_over();
        assert!(tokens.access(old.as_bytes()).is_none() && tokens.access(new.as_bytes()).is_some());
        fs::write(&path, "# nobody\n").unwrap();
        TokenFile::reread(&tokens).unwrap()();
        assert_eq!(tokens.count(), 0);
        assert!(tokens.access(new.as_bytes()).is_none());
    }
}
