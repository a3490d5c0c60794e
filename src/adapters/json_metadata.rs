//! `JsonMetadata`: the node's metadata, as a file that people can read.
//!
//! A node raises its generation before it serves. It must be able to do so when the disk is full, because it is still
//! needed then for reads and removals. So there is always a second file that is at least as large as the metadata: the
//! draft of the next one. It is overwritten in place, synced, and swapped with the metadata by name. The old metadata is then
//! the next draft. So nothing is allocated, and no space is freed that another program could take. If the draft is
//! longer than the text, the rest is filled with blanks.
//!
//! If the file system cannot swap names or allocate space ahead, the draft is renamed. Then the metadata cannot be saved
//! on a full disk.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{NodeId, NodeInfo, Phase};
use lally_ports::{LayoutMetadata, MetadataError, MetadataStore, NodeMetadata};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Extra space for nodes that are not in the metadata yet. It is enough for at least twenty.
const ROOM_BYTES: u64 = 4_096;

/// If a draft is longer than the text by more than this, it is truncated instead of filled with blanks.
const MAX_BLANKS: usize = 16_384;

/// Metadata in a JSON file. It is replaced as a whole: the new one is written to another file, synced, and renamed.
#[derive(Debug, Clone)]
pub struct JsonMetadata {
    path: PathBuf,
    /// Held while the file is replaced, because there is only one draft.
    replacing: Arc<Mutex<Names>>,
}

/// Whether the current names of the metadata and its draft are known to be on disk. Until then, a power cut could turn
/// the draft into the metadata, so it must not be overwritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Names {
    #[default]
    Unknown,
    Durable,
}

impl JsonMetadata {
    /// A store for the metadata in the file at `path`.
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), replacing: Arc::default() }
    }

    fn error(&self, reason: &impl ToString) -> MetadataError {
        MetadataError { file: self.path.display().to_string(), reason: reason.to_string() }
    }

    fn read(&self) -> Result<Option<NodeMetadata>, MetadataError> {
        let text = match fs::read(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(self.error(&error)),
        };
        let unreadable = |what: String| {
            self.error(&format!(
                "invalid content: {what}; move the file away and start a new node: with --fresh to get the data from the other nodes, or with --replay-log and the `log` directory beside it to keep this node's data"
            ))
        };
        let form: MetadataForm =
            serde_json::from_slice(&text).map_err(|error| unreadable(error.to_string()))?;
        NodeMetadata::try_from(form).map(Some).map_err(unreadable)
    }

    fn replace(&self, metadata: &NodeMetadata) -> io::Result<()> {
        let mut names = self.replacing.lock();
        let mut text = serde_json::to_vec_pretty(&MetadataForm::from(metadata))?;
        text.push(b'\n');
        if *names == Names::Unknown {
            self.sync_names()?;
        }
        *names = Names::Unknown;
        let draft = self.path.with_extension("new");
        let mut file = open_draft(&draft)?;
        preallocate_metadata(&file, text.len());
        let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
        if length > text.len().saturating_add(MAX_BLANKS) {
            file.set_len(0)?;
        } else {
            fill_up(&mut text, length);
        }
        file.write_all(&text)?;
        file.sync_all()?;
        swap_in(&draft, &self.path)?;
        self.sync_names()?;
        *names = Names::Durable;
        if let Ok(next) = open_draft(&draft) {
            preallocate_metadata(&next, text.len());
        }
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        match self.path.parent() {
            Some(dir) => File::open(dir)?.sync_all(),
            None => Ok(()),
        }
    }

    fn not_saved(&self, error: &io::Error) -> MetadataError {
        if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            return self.error(error);
        }
        let room = ROOM_BYTES;
        self.error(&format!("the disk is full; free at least {room} bytes"))
    }
}

/// Opens the draft without truncating it, which would free its space.
fn open_draft(draft: &Path) -> io::Result<File> {
    File::options().create(true).truncate(false).write(true).open(draft)
}

/// Adds blanks to a text, so that it is as long as its file.
fn fill_up(text: &mut Vec<u8>, length: usize) {
    if text.len() < length {
        text.pop();
        text.resize(length - 1, b' ');
        text.push(b'\n');
    }
}

/// Swaps the draft with the present file. If there is none, only renames the draft.
fn swap_in(draft: &Path, path: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        if renameat_with(CWD, draft, CWD, path, RenameFlags::EXCHANGE).is_ok() {
            return Ok(());
        }
    }
    fs::rename(draft, path)
}

/// Allocates space for metadata of this length and some more. Errors are ignored here, because the next write will
/// report them.
#[cfg(target_os = "linux")]
fn preallocate_metadata(file: &File, metadata_bytes: usize) {
    use rustix::fs::{FallocateFlags, fallocate};
    let bytes = (metadata_bytes as u64 + 2 * ROOM_BYTES) / ROOM_BYTES * ROOM_BYTES;
    if let Err(error) = fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        tracing::debug!(%error, "cannot reserve disk space for node.json");
    }
}

#[cfg(not(target_os = "linux"))]
fn preallocate_metadata(_file: &File, _metadata_bytes: usize) {}

#[async_trait]
impl MetadataStore for JsonMetadata {
    async fn load(&self) -> Result<Option<NodeMetadata>, MetadataError> {
        let metadata = self.clone();
        let loading = tokio::task::spawn_blocking(move || metadata.read());
        loading.await.map_err(|error| self.error(&error))?
    }

    async fn save(&self, metadata: &NodeMetadata) -> Result<(), MetadataError> {
        let (this, metadata) = (self.clone(), metadata.clone());
        let saving = tokio::task::spawn_blocking(move || this.replace(&metadata));
        let saved = saving.await.map_err(|error| self.error(&error))?;
        saved.map_err(|error| self.not_saved(&error))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MetadataForm {
    id: String,
    generation: u64,
    phase: PhaseForm,
    #[serde(default)]
    term: u64,
    cluster: String,
    #[serde(rename = "members")]
    nodes: Vec<NodeForm>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replacements: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partitioning: Option<LayoutForm>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LayoutForm {
    layout: Layout,
    terms: BTreeMap<ShardId, u64>,
    /// The saved consensus state, in Base64.
    consensus: String,
}

impl From<&LayoutMetadata> for LayoutForm {
    fn from(saved: &LayoutMetadata) -> Self {
        Self {
            layout: Layout::clone(&saved.layout),
            terms: saved.terms.clone(),
            consensus: BASE64_STANDARD.encode(&saved.consensus),
        }
    }
}

impl TryFrom<LayoutForm> for LayoutMetadata {
    type Error = String;

    fn try_from(form: LayoutForm) -> Result<Self, String> {
        let layout = Some(form.layout).filter(Layout::is_valid).ok_or("the layout is damaged")?;
        let consensus =
            BASE64_STANDARD.decode(form.consensus).map_err(|error| error.to_string())?;
        Ok(Self { layout: layout.into(), terms: form.terms, consensus: consensus.into() })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeForm {
    id: String,
    generation: u64,
    phase: PhaseForm,
    grpc_addr: String,
    http_addr: String,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PhaseForm {
    Joining,
    Joined,
    Left,
}

impl From<&NodeMetadata> for MetadataForm {
    fn from(metadata: &NodeMetadata) -> Self {
        Self {
            id: metadata.id.to_string(),
            generation: metadata.generation,
            phase: metadata.phase.into(),
            term: metadata.term,
            cluster: metadata.cluster.clone(),
            nodes: metadata.nodes.iter().map(NodeForm::from).collect(),
            replacements: metadata.replacements.iter().map(NodeId::to_string).collect(),
            partitioning: (metadata.layout != LayoutMetadata::default())
                .then(|| (&metadata.layout).into()),
        }
    }
}

impl TryFrom<MetadataForm> for NodeMetadata {
    type Error = String;

    fn try_from(form: MetadataForm) -> Result<Self, String> {
        Ok(Self {
            id: parse_id(&form.id)?,
            generation: form.generation,
            phase: form.phase.into(),
            term: form.term,
            cluster: form.cluster,
            layout: form.partitioning.map(TryInto::try_into).transpose()?.unwrap_or_default(),
            nodes: form.nodes.into_iter().map(NodeInfo::try_from).collect::<Result<_, _>>()?,
            replacements: form
                .replacements
                .iter()
                .map(|id| parse_id(id))
                .collect::<Result<_, _>>()?,
        })
    }
}

impl From<&NodeInfo> for NodeForm {
    fn from(node: &NodeInfo) -> Self {
        Self {
            id: node.id.to_string(),
            generation: node.generation,
            phase: node.phase.into(),
            grpc_addr: node.grpc_addr.clone(),
            http_addr: node.http_addr.clone(),
        }
    }
}

impl TryFrom<NodeForm> for NodeInfo {
    type Error = String;

    fn try_from(form: NodeForm) -> Result<Self, String> {
        Ok(Self {
            id: parse_id(&form.id)?,
            generation: form.generation,
            phase: form.phase.into(),
            grpc_addr: form.grpc_addr,
            http_addr: form.http_addr,
        })
    }
}

impl From<Phase> for PhaseForm {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Joining => Self::Joining,
            Phase::Joined => Self::Joined,
            Phase::Left => Self::Left,
        }
    }
}

impl From<PhaseForm> for Phase {
    fn from(form: PhaseForm) -> Self {
        match form {
            PhaseForm::Joining => Self::Joining,
            PhaseForm::Joined => Self::Joined,
            PhaseForm::Left => Self::Left,
        }
    }
}

fn parse_id(text: &str) -> Result<NodeId, String> {
    text.parse().map_err(|error| format!("{text:?}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata() -> NodeMetadata {
        let node_info = |id, phase| NodeInfo {
            id: NodeId::new(id),
            generation: id,
            phase,
            grpc_addr: "10.0.0.1:50071".into(),
            http_addr: "10.0.0.1:3000".into(),
        };
        NodeMetadata {
            id: NodeId::new(u64::MAX),
            generation: 3,
            phase: Phase::Joined,
            cluster: "lally".into(),
            nodes: vec![
                node_info(1, Phase::Joining),
                node_info(2, Phase::Joined),
                node_info(3, Phase::Left),
            ],
            term: 0,
            replacements: vec![NodeId::new(2)],
            layout: LayoutMetadata::default(),
        }
    }

    #[tokio::test]
    async fn metadata_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let file = JsonMetadata::new(&dir.path().join("node.json"));
        assert_eq!(file.load().await, Ok(None));
        file.save(&metadata()).await.unwrap();
        assert_eq!(file.load().await, Ok(Some(metadata())));
        let changed = NodeMetadata { generation: 4, ..metadata() };
        file.save(&changed).await.unwrap();
        assert_eq!(file.load().await, Ok(Some(changed)));
    }

    #[tokio::test]
    async fn invalid_file_error_names_file_and_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.json");
        for garbage in ["", "{", "[]", r#"{"id":"xyz"}"#, "\u{0}\u{0}"] {
            fs::write(&path, garbage).unwrap();
            let refused = JsonMetadata::new(&path).load().await.unwrap_err().to_string();
            assert!(
                refused.contains("node.json") && refused.contains("move the file"),
                "{refused}"
            );
        }
    }
}
