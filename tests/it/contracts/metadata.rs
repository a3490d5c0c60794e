//! The contract of the `MetadataStore` port, over `JsonMetadata` and its in-memory twin.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use lally::adapters::json_metadata::JsonMetadata;
use lally::adapters::memory::MemoryMetadata;
use lally::domain::{NodeId, NodeInfo, Phase};
use lally::ports::{LayoutMetadata, MetadataStore, NodeMetadata};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::suite::contract;
use crate::small_disk::SmallDisk;

contract! {
    async over {
        json: #[tokio::test(flavor = "multi_thread")] => &File::new();
        memory: #[tokio::test(flavor = "multi_thread")] => &Twin::default();
    }
    holds {
        load_returns_none_before_first_save,
        metadata_round_trips,
        load_returns_last_saved_metadata,
        metadata_survives_reopen,
        load_during_saves_returns_complete_metadata,
    }
}

#[tokio::test]
async fn leftover_temp_file_is_ignored() {
    let file = File::new();
    for draft in ["", "{", "\0\0\0\0", r#"{"id": "0000000000000009"}"#] {
        fs::write(file.path().with_extension("new"), draft).unwrap();
        assert_eq!(file.open().load().await, Ok(None));
    }
    file.open().save(&metadata(1)).await.unwrap();
    fs::write(file.path().with_extension("new"), "{").unwrap();
    assert_eq!(file.open().load().await, Ok(Some(metadata(1))));
    file.open().save(&metadata(2)).await.unwrap();
    assert_eq!(file.open().load().await, Ok(Some(metadata(2))));
}

#[tokio::test]
async fn failed_save_names_file_and_keeps_old_metadata() {
    let file = File::new();
    file.open().save(&metadata(1)).await.unwrap();
    // Put a directory where the temporary file would be written.
    fs::remove_file(file.path().with_extension("new")).ok();
    fs::create_dir(file.path().with_extension("new")).unwrap();
    let failed = file.open().save(&metadata(2)).await.unwrap_err();
    assert_eq!(failed.file, file.path().display().to_string());
    assert_eq!(file.open().load().await, Ok(Some(metadata(1))));
    fs::remove_dir(file.path().with_extension("new")).unwrap();
    file.open().save(&metadata(3)).await.unwrap();
    assert_eq!(file.open().load().await, Ok(Some(metadata(3))));
}

#[tokio::test]
async fn truncated_metadata_is_rejected() {
    let file = File::new();
    file.open().save(&metadata(3)).await.unwrap();
    let text = fs::read(file.path()).unwrap();
    // The last byte is the end of the line.
    for length in 0..text.len() - 1 {
        fs::write(file.path(), &text[..length]).unwrap();
        let refused = file.open().load().await.unwrap_err();
        assert_eq!(refused.file, file.path().display().to_string());
    }
}

#[tokio::test]
#[ignore = "needs root; run by make test-system"]
async fn metadata_can_be_saved_and_grow_slightly_on_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("disk"), 256 << 10);
    let file = JsonMetadata::new(&dir.path().join("disk/node.json"));
    file.save(&metadata(1)).await.unwrap();
    disk.take_all();
    for number in 2..20 {
        // Now longer, now shorter than the one before.
        let grown = (0..number % 5).flat_map(nodes).collect();
        let next = NodeMetadata { nodes: grown, ..metadata(number) };
        file.save(&next).await.unwrap();
        assert_eq!(
            JsonMetadata::new(&dir.path().join("disk/node.json")).load().await,
            Ok(Some(next))
        );
    }
    // More than there is room for: refused, and what was saved before is there.
    let last = file.load().await;
    let large = NodeMetadata { nodes: (0..100).flat_map(nodes).collect(), ..metadata(20) };
    let refused = file.save(&large).await.unwrap_err();
    assert!(refused.reason.contains("the disk is full"), "{refused}");
    assert_eq!(file.load().await, last);
    disk.free();
    file.save(&large).await.unwrap();
    assert_eq!(file.load().await, Ok(Some(large)));
    drop(disk);
}

async fn load_returns_none_before_first_save(shelf: &dyn Shelf) {
    assert_eq!(shelf.open().load().await, Ok(None));
    assert_eq!(shelf.open().load().await, Ok(None));
}

async fn metadata_round_trips(shelf: &dyn Shelf) {
    let books = [
        NodeMetadata { nodes: Vec::new(), ..metadata(0) },
        metadata(u64::MAX),
        NodeMetadata { cluster: "\"grün\"\n🦀".into(), ..metadata(1) },
        NodeMetadata { cluster: String::new(), phase: Phase::Joining, ..metadata(2) },
        NodeMetadata { phase: Phase::Left, ..metadata(3) },
        NodeMetadata { nodes: (0..1_000).flat_map(nodes).collect(), ..metadata(4) },
    ];
    let shelved = shelf.open();
    for metadata in books {
        shelved.save(&metadata).await.unwrap();
        assert_eq!(shelved.load().await, Ok(Some(metadata.clone())));
        assert_eq!(shelf.open().load().await, Ok(Some(metadata)));
    }
}

async fn load_returns_last_saved_metadata(shelf: &dyn Shelf) {
    let shelved = shelf.open();
    for number in 0..50 {
        // Now longer, now shorter than the one before.
        let nodes = (0..number % 7 * 3).flat_map(nodes).collect();
        shelved.save(&NodeMetadata { nodes, ..metadata(number) }).await.unwrap();
    }
    shelved.save(&metadata(7)).await.unwrap();
    assert_eq!(shelf.open().load().await, Ok(Some(metadata(7))));
}

async fn metadata_survives_reopen(shelf: &dyn Shelf) {
    for generation in 1..=5 {
        let shelved = shelf.open();
        let before = (generation > 1).then(|| metadata(generation - 1));
        assert_eq!(shelved.load().await, Ok(before));
        shelved.save(&metadata(generation)).await.unwrap();
        drop(shelved);
    }
}

async fn load_during_saves_returns_complete_metadata(shelf: &dyn Shelf) {
    let shelved = shelf.open();
    shelved.save(&metadata(0)).await.unwrap();
    let mut saving = JoinSet::new();
    for writer in 1..=4 {
        let shelved = Arc::clone(&shelved);
        saving.spawn(async move {
            for round in 0..20 {
                shelved.save(&metadata(round * 4 + writer)).await.unwrap();
            }
        });
    }
    while !saving.is_empty() {
        let found = shelved.load().await.unwrap().unwrap();
        assert_eq!(found, metadata(found.generation));
        while let Some(ended) = saving.try_join_next() {
            ended.unwrap();
        }
    }
    // Each writer's last metadata was saved after all of its others.
    let last = shelf.open().load().await.unwrap().unwrap();
    assert!((77..=80).contains(&last.generation), "{last:?}");
}

/// Storage for metadata that survives reopening the store.
trait Shelf: Send + Sync {
    fn open(&self) -> Arc<dyn MetadataStore>;
}

struct File(TempDir);

impl File {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("node.json")
    }
}

impl Shelf for File {
    fn open(&self) -> Arc<dyn MetadataStore> {
        Arc::new(JsonMetadata::new(&self.path()))
    }
}

/// In-memory storage. Every `open` returns the same store.
#[derive(Default)]
struct Twin(Arc<MemoryMetadata>);

impl Shelf for Twin {
    fn open(&self) -> Arc<dyn MetadataStore> {
        Arc::clone(&self.0) as _
    }
}

/// Metadata whose fields are all derived from `generation`.
fn metadata(generation: u64) -> NodeMetadata {
    NodeMetadata {
        id: NodeId::new(u64::MAX - generation),
        generation,
        phase: Phase::Joined,
        cluster: format!("lally-{generation}"),
        nodes: nodes(generation).into(),
        term: 0,
        replacements: vec![NodeId::new(generation)],
        layout: LayoutMetadata::default(),
    }
}

fn nodes(number: u64) -> [NodeInfo; 3] {
    [Phase::Joining, Phase::Joined, Phase::Left].map(|phase| NodeInfo {
        id: NodeId::new(number),
        generation: number,
        phase,
        grpc_addr: format!("[::1]:{}", number % 65_536),
        http_addr: format!("näme-{number}:3000"),
    })
}
