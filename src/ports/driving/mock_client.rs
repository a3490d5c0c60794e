//! `MockClientApi`: one mock for the three traits of [`ClientApi`](crate::ClientApi).

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{
    Access, Forgotten, InternalKey, Key, KeyPage, NodeId, Primary, StopRisk, UsagePage, UsageScan,
    Value,
};

use crate::{
    AdminApi, Answer, BackupStream, BatchResponse, ChangeStream, ChangeWaiter, ClientError,
    ClusterApi, ClusterStatus, CommandBatch, Compacted, CrossSlot, DataApi, ExpiryCondition,
    FailoverError, ForgetError, KeyCopy, LayoutApi, Listing, LogLevel, MemberListing, MemberPage,
    NoLogLevel, NodeStats, RequestOptions, Snapshot, Watch,
};

mockall::mock! {
    /// A node that replies what a test tells it to.
    pub ClientApi {}

    #[async_trait]
    impl DataApi for ClientApi {
        async fn get(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError>;
        async fn add(&self, key: Key, value: Value, options: RequestOptions) -> Result<Answer, ClientError>;
        async fn expire(&self, key: Key, ttl: Option<Duration>, condition: ExpiryCondition, options: RequestOptions) -> Result<Answer, ClientError>;
        async fn increment(&self, key: Key, by: i64, options: RequestOptions) -> Result<Answer, ClientError>;
        async fn members(&self, page: MemberListing, options: RequestOptions) -> Result<MemberPage, ClientError>;
        async fn remove(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError>;
        async fn list(&self, listing: Listing) -> Result<KeyPage, ClientError>;
        async fn count(&self, prefix: Vec<u8>) -> Result<u64, ClientError>;
        async fn usage(&self, scan: UsageScan) -> Result<UsagePage, ClientError>;
        async fn run(&self, batch: Arc<dyn CommandBatch>, options: RequestOptions) -> Result<BatchResponse, ClientError>;
        async fn import(&self, steps: Bytes, access: Access) -> Result<Option<BatchResponse>, ClientError>;
        async fn snapshot(&self, prefix: Vec<u8>) -> Result<Snapshot, ClientError>;
        fn wait_for_change(&self, keys: Vec<Key>) -> Box<dyn ChangeWaiter>;
        async fn watch(&self, watch: Watch) -> Result<Box<dyn ChangeStream>, ClientError>;
        async fn copies(&self, key: Key, options: RequestOptions) -> Result<Vec<KeyCopy>, ClientError>;
        async fn wait_for_copies(&self, count: u32, options: RequestOptions) -> Result<u32, ClientError>;
    }

    #[async_trait]
    impl ClusterApi for ClientApi {
        fn primary(&self) -> Option<Primary>;
        fn layout(&self) -> Arc<Layout>;
        fn primary_of(&self, shard: ShardId) -> Option<NodeId>;
        fn nodes(&self) -> Vec<String>;
        fn readiness(&self) -> Result<Option<String>, String>;
        fn cluster(&self) -> ClusterStatus;
        fn stats(&self) -> NodeStats;
        async fn ask_all(&self, request: Bytes) -> Vec<Bytes>;
        async fn cross_slot(&self) -> Vec<CrossSlot>;
    }

    #[async_trait]
    impl AdminApi for ClientApi {
        fn layout_api(&self) -> Arc<dyn LayoutApi>;
        async fn set_setting(&self, setting: InternalKey, value: Option<String>) -> Result<(), ClientError>;
        async fn forget(&self, node: NodeId) -> Result<Forgotten, ForgetError>;
        async fn failover(&self, to: Option<NodeId>) -> Result<Primary, FailoverError>;
        async fn compact_log(&self) -> Result<Compacted, ClientError>;
        async fn backup(&self) -> Result<Box<dyn BackupStream>, ClientError>;
        async fn snapshot_for_backup(&self) -> Result<Snapshot, ClientError>;
        fn settings(&self) -> Option<String>;
        fn stop_risks(&self) -> Vec<StopRisk>;
        fn set_log_level(&self, level: LogLevel) -> Result<(), NoLogLevel>;
    }
}
